"""A signal ends a command even if its exception arrives at the worst moment."""

from __future__ import annotations

import subprocess
import sys

import pytest

SCRIPT = """
import signal, socket, sys, time
from contextlib import closing
from pathlib import Path
from raftkv_node import cli, launcher
from raftkv_node.util import signals
from raftkv_node.util.scratch import scratch_directory

def interrupt(*_):
    signal.raise_signal(signal.SIGINT)

def inside_grpc():
    import grpc._channel
    from raftkv_node.remote.client import Access, Remote
    grpc._channel._run_channel_spin_thread = interrupt
    with socket.create_server(("127.0.0.1", 0)) as frozen:
        with closing(Remote(Access("test", (f"http://127.0.0.1:{frozen.getsockname()[1]}",)))) as remote:
            remote.channel().unary_unary("/test/Call").future(b"")

def inside_a_finalizer():
    type("Finalized", (), {"__del__": interrupt})()
    time.sleep(600)

def twice():
    try:
        interrupt()
    finally:
        interrupt()
        print("cleaned up")

def command(words):
    with signals.handled(cleanup_seconds=float(words[1])), scratch_directory("test", Path.cwd()):
        globals()[words[0]]()

cli.OWN_COMMANDS["test"] = command
sys.exit(launcher.main())
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("moment", "seconds", "output"),
    [("inside_grpc", 600, ""), ("inside_a_finalizer", 0.1, ""), ("twice", 600, "cleaned up\n")],
)
def test_an_interrupted_command_exits_and_deletes_its_temporary_files(moment, seconds, output, tmp_path):
    words = [sys.executable, "-c", SCRIPT, "test", moment, str(seconds)]
    done = subprocess.run(words, cwd=tmp_path, capture_output=True, text=True, timeout=60, check=False)
    assert (done.returncode, done.stdout) == (130, output), done.stderr
    assert not list(tmp_path.iterdir())
