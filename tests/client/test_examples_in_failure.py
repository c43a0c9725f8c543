"""The manual's examples notice or repair a deleted key, an expired lease, and a second worker with the same code.

An expiry takes the examples' TTL of ten seconds, so those cases are `long`, and CI revokes the lease instead.
`test_recipes.py` injects the failures into the web services.
"""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from unittest.mock import patch

import pytest
import raftkv_client
from raftkv_client import DeadlineExceeded, LeaseLost, Unavailable
from raftkv_client.leases import LeaseKeeper

from tests.support.client.blocking import Blocking
from tests.support.client.clusters import endpoints
from tests.support.manual import python_example
from tests.support.polling import wait_until

pytestmark = pytest.mark.slow
README, RECIPES = "client/README.md", "docs/python-recipes.md"
FAILURES = {"deleted": lambda client, kv: client.delete(kv.key), "revoked": lambda client, kv: client.revoke(kv.lease)}
LOCK_EXAMPLES = {
    "lock": ("timeout=30) as lock", "locks/report"),
    "try-lock": ("timeout=0)", "locks/report"),
    "asyncio": ("async def main", "locks/colour"),
}


def expire(client, kv):
    """Drops the renewals of the key's lease until the cluster has expired that lease."""
    renew = LeaseKeeper._renew

    def renew_others(keeper, outage):
        if keeper.id == kv.lease:
            raise Unavailable("the test drops this renewal")
        return renew(keeper, outage)

    with patch.object(LeaseKeeper, "_renew", renew_others):
        wait_until("the expiry", lambda: getattr(client.get(kv.key), "lease", 0) != kv.lease)


with_each_failure = pytest.mark.parametrize(
    "fail",
    [*(pytest.param(fail, id=name) for name, fail in FAILURES.items()), pytest.param(expire, marks=pytest.mark.long)],
)
with_each_sequence = pytest.mark.parametrize(
    "failures",
    [pytest.param(FAILURES.values(), id="quick"), pytest.param([expire], id="expire", marks=pytest.mark.long)],
)


def run(three, client, fragment, before="", inject=None):
    """Runs an example of the README, and calls `inject` before the line that contains `before`."""
    source = python_example(README, fragment)
    lines = source.replace('.from_binding("/bindings/demo")', f"({endpoints(three)})").splitlines()
    if inject:
        ((index, line),) = [(index, line) for index, line in enumerate(lines) if before in line]
        lines.insert(index, line[: len(line) - len(line.lstrip())] + "inject()")
    exec("\n".join(lines), {**vars(raftkv_client), "client": client, "inject": inject})


@with_each_failure
@pytest.mark.parametrize("example", LOCK_EXAMPLES)
def test_a_fenced_write_fails_after_a_second_worker_has_taken_the_lock(three, client, example, fail):
    fragment, name = LOCK_EXAMPLES[example]
    revisions = []

    def lose_to_second_worker():
        fail(client, client.leader(name))
        with ThreadPoolExecutor() as threads:
            threads.submit(run, three, client, fragment).result()
        revisions.append(client.get_prefix("").kvs)

    with pytest.raises(RuntimeError, match="the lock was lost"):
        run(three, client, fragment, "lock.held", lose_to_second_worker)
    assert revisions[0] and client.get_prefix("").kvs == revisions[0]


def test_the_try_lock_example_reports_only_another_holder_as_not_acquired(three, client, capsys):
    def run_second_worker_and_time_out():
        run(three, client, "timeout=0)")
        raise DeadlineExceeded("a request inside the block")

    with pytest.raises(DeadlineExceeded, match="inside the block"):
        run(three, client, "timeout=0)", "lock.held", run_second_worker_and_time_out)
    assert capsys.readouterr().out == "not acquired\n" and not client.get_prefix("")


@with_each_failure
def test_the_election_example_raises_after_a_second_worker_was_elected(three, client, fail):
    def lose_to_second_worker():
        fail(client, client.leader("leader/web"))
        run(three, client, "proclaim")

    with pytest.raises(LeaseLost):
        run(three, client, "proclaim", "proclaim", lose_to_second_worker)


def test_the_lease_example_reports_an_expiry(three, client, capsys, caplog, monkeypatch):
    monkeypatch.setattr("raftkv_client.leases.RENEWALS_PER_TTL", 100)

    def revoke():
        client.revoke(lease := client.get("workers/1").lease)
        wait_until("the loss", lambda: f"lease {lease:x} is lost" in caplog.text)

    run(three, client, "lease.lost", "lease.lost", revoke)
    assert "the lease is lost" in capsys.readouterr().out
    with pytest.raises(LeaseLost):
        run(three, client, "lease.lost", "client.renew", lambda: client.revoke(client.get("session/1").lease))


def test_only_one_worker_claims_a_key_or_an_order(three, client, capsys):
    run(three, client, "client.delete(", "client.delete(", lambda: run(three, client, "client.delete("))
    assert capsys.readouterr().out.splitlines().count("deleted") == 1
    client.put("stock/apple", "3")
    for _ in range(2):
        run(three, client, "stock/apple")
        run(three, client, "client.create(")
    assert [line.partition(":")[0] for line in capsys.readouterr().out.splitlines()] == ["ordered", "not ordered"]
    assert client.get("jobs/1").version == client.get("counter").version == 2


def test_the_examples_that_read_notice_a_deleted_key(three, client, capsys):
    def delete():
        return client.delete("config/colour")

    run(three, client, '"missing"', "client.get(", delete)
    client.put("config/colour", "blue")
    run(three, client, "watch_prefix", "client.put(", delete)
    assert capsys.readouterr().out == "missing\nDELETE b'config/colour' b''\n"
    with pytest.raises(KeyError, match="config/colour"):
        run(three, client, "colour = config.get", "client.cache(", delete)


def test_the_example_that_waits_for_a_cache_notices_a_deleted_key_and_a_second_worker(three, client, capsys):
    def run_second_worker():
        run(three, client, "wait_for_revision")
        assert capsys.readouterr().out == "b'yellow'\n"

    run(three, client, "wait_for_revision", "client.put(", run_second_worker)
    assert capsys.readouterr().out == "b'yellow'\n"
    put = client.put

    def put_and_delete(*arguments):
        put(*arguments)
        return client.delete(arguments[0])

    with patch.object(client, "put", put_and_delete), pytest.raises(KeyError, match="config/colour"):
        run(three, client, "wait_for_revision")


@contextmanager
def worker(connect, three, function, *arguments):
    """Runs a recipe's function on its own client until the context ends. Its pauses are ten times shorter."""
    with connect(endpoints(three)) as client:
        is_async, recipe = isinstance(client, Blocking), {}
        source = python_example(RECIPES, f"async def {function}" if is_async else f"\ndef {function}")
        exec(source.replace("wait(", "wait(0.1 * ").replace("sleep(", "sleep(0.1 * "), recipe)
        with ExitStack() as stack:
            if is_async:
                running = asyncio.run_coroutine_threadsafe(recipe[function](client._subject, *arguments), client._loop)
                stack.callback(running.cancel)
            else:
                stop = threading.Event()
                running = stack.enter_context(ThreadPoolExecutor()).submit(recipe[function], client, *arguments, stop)
                stack.callback(stop.set)
            yield
            assert not running.done(), running.exception()


@with_each_sequence
def test_a_registration_returns_after_a_deletion_an_expiry_and_the_exit_of_a_second_worker(
    connect, three, client, failures
):
    def registration():
        return wait_until("the registration", lambda: client.get("services/web"))

    with worker(connect, three, "register", "services/web", "here"):
        for fail in failures:
            fail(client, registration())
        own_lease = registration().lease
        with worker(connect, three, "register", "services/web", "here"):
            wait_until("the second worker", lambda: registration().lease != own_lease)
        wait_until("the first worker", lambda: registration().lease == own_lease)
    wait_until("the deregistration", lambda: not client.get("services/web"))


@with_each_sequence
def test_only_the_elected_worker_works_and_a_deposed_one_campaigns_again(connect, three, client, failures):
    with ExitStack() as workers:
        for name in ("a", "b"):
            workers.enter_context(worker(connect, three, "lead", name))
        for fail in failures:
            wait_until("both candidates", lambda: client.get_prefix("leaders/").count == 2)
            fail(client, client.leader("leaders/scheduler"))
            with client.watch("scheduler/last-run", start_revision=client.put("mark", "").revision) as runs:
                for write in (next(runs).kv for _ in range(3)):
                    claims = client.get_prefix("leaders/", revision=write.mod_revision)
                    assert write.value == min(claims, key=lambda kv: kv.create_revision).value
        wait_until("both candidates", lambda: client.get_prefix("leaders/").count == 2)
        client.delete_prefix("leaders/")
    wait_until("the resignations", lambda: not client.get_prefix("leaders/"))
