"""The manual's Python examples run as printed. `test_examples_in_failure.py` runs the others."""

import os
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from pathlib import Path

import pytest

from tests.support.client.clusters import for_cluster, watchers
from tests.support.manual import ROOT, python_example
from tests.support.polling import wait_until

pytestmark = pytest.mark.slow
RECIPES = "docs/python-recipes.md"
ENVIRONMENT = {"PYTHONPATH": str(ROOT / "client"), "PATH": f"{Path(sys.executable).parent}:{os.defpath}"}


def test_the_pytest_fixture_runs_a_member_that_requires_tls_and_the_login(tmp_path):
    anonymous = """
def test_an_anonymous_client_is_rejected(binding):
    from raftkv_client import PermissionDenied, Tls
    with pytest.raises(PermissionDenied, match="user name is empty"):
        Client((binding / "uri").read_text(), tls=Tls(binding / "ca.crt")).get("k")
"""
    (tmp_path / "test_example.py").write_text(python_example(RECIPES, "pytest.fixture") + anonymous)
    command = [sys.executable, "-m", "pytest", "--disable-plugin-autoload", f"--basetemp={tmp_path / 'tmp'}"]
    subprocess.run(command, cwd=tmp_path, env=ENVIRONMENT, timeout=120, check=True)


@pytest.mark.parametrize("flags", [[], pytest.param(["--preload"], marks=pytest.mark.long)])
def test_a_gevent_worker_serves_requests_and_renews_its_lease_while_it_waits_for_a_lock(three, client, tmp_path, flags):
    (tmp_path / "gunicorn.conf.py").write_text(python_example(RECIPES, "init_gevent"))
    source = for_cluster(python_example(RECIPES, "start_response"), three, tmp_path)
    write = "            if not client.txn("
    hook = "            exec(unquote(environ['QUERY_STRING']))\n"  # The query injects a failure before the write.
    (tmp_path / "service.py").write_text("from urllib.parse import unquote\n" + source.replace(write, hook + write))

    def get(path):
        with closing(HTTPConnection(*listener.getsockname(), timeout=60)) as connection:
            connection.request("GET", path)
            return connection.getresponse().read()

    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor() as threads:
        command = [sys.executable, "-m", "gunicorn", f"--bind=fd://{listener.fileno()}", *flags, "service:app"]
        environment = {**ENVIRONMENT, "HOME": str(tmp_path)}
        server = subprocess.Popen(command, cwd=tmp_path, env=environment, pass_fds=[listener.fileno()])
        try:
            with client.lock("locks/report") as lock:
                waiter = threads.submit(get, "/report")
                (queued,) = wait_until(
                    "the waiter", lambda: [kv for kv in client.get_prefix("locks/") if kv.key != lock.key]
                )
                client.put("config/colour", "green")
                wait_until("the cached value", lambda: get("/") == b"green")
                wait_until("an older lease", lambda: client.time_to_live(queued.lease) <= 7)
                wait_until("a renewal", lambda: client.time_to_live(queued.lease) > 7)
                assert not waiter.done()
            assert waiter.result(60) == b"green" and client.get("report").value == b"done"
            for failure in ("client.delete(lock.key)", "client.revoke(lock.lease)"):
                assert get(f"/report?{failure}") == b"failed: the lock was lost"
            assert client.get("report").version == 1
        finally:
            server.terminate()
            server.wait(60)


def test_a_forkserver_pool_works_beside_an_open_cache(three, client, tmp_path):
    client.put("config/colour", "blue")
    script = tmp_path / "pool.py"
    script.write_text(for_cluster(python_example(RECIPES, "forkserver"), three, tmp_path))
    assert subprocess.check_output([sys.executable, script], env=ENVIRONMENT, timeout=120) == b"[b'blue']\n"


def test_a_starlette_service_keeps_no_watch_or_lock_of_a_disconnected_browser(three, client, tmp_path):
    """The garbage collector is disabled, because a service with a large heap runs a full collection only rarely."""
    source = for_cluster(python_example(RECIPES, "Starlette("), three, tmp_path)
    (tmp_path / "service.py").write_text(
        f"import gc\ngc.disable()\n{source}".replace('report")', 'report", ttl=600)', 1)
    )

    def send(browsers, path, method="GET", body=None):
        connection = browsers.enter_context(closing(HTTPConnection(*listener.getsockname(), timeout=60)))
        connection.request(method, path, body)
        return browsers.enter_context(connection.getresponse())

    with socket.create_server(("127.0.0.1", 0)) as listener, (tmp_path / "log").open("w") as log:
        command = [sys.executable, "-m", "uvicorn", f"--fd={listener.fileno()}", "--log-level=warning", "service:app"]
        server = subprocess.Popen(command, cwd=tmp_path, env=ENVIRONMENT, pass_fds=[listener.fileno()], stderr=log)
        try:
            with ExitStack() as browsers:
                for fail in (lambda kv: client.delete(kv.key), lambda kv: client.revoke(kv.lease), None):
                    report = send(browsers, "/report")
                    assert report.readline() == b"started\n"
                    if fail:
                        fail(client.leader("locks/report"))
                    assert send(browsers, "/colour", "PUT", b"green").read() == b"green"
                    assert report.read() == (b"failed: the lock was lost\n" if fail else b"done\n")
                    assert bool(client.get("report")) != bool(fail)
                streams = [send(browsers, "/changes") for _ in range(30)]
                wait_until("the watches", lambda: watchers(three) == 1 + len(streams))
                client.put("config/size", "3")
                assert {stream.readline() for stream in streams} == {b"config/size\n"}
                send(browsers, "/colour", "PUT", b"red").read()
                assert send(browsers, "/report").readline() == b"started\n"
                for _ in range(5):
                    send(browsers, "/report")
                wait_until("the queue", lambda: client.get_prefix("locks/").count == 6)
            wait_until("only the cache's watch", lambda: watchers(three) == 1)
            wait_until("an empty queue", lambda: not client.get_prefix("locks/"))
        finally:
            server.terminate()
            server.wait(60)
    assert not (tmp_path / "log").read_text()
