"""Runs `raftkv` commands in processes without a terminal. They are forked, which saves the time for imports."""

from __future__ import annotations

import multiprocessing
import os
import resource
import sys
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path

from raftkv_node import cli
from raftkv_node.cli.completion import PARSERS
from raftkv_node.remote import flags
from raftkv_operator.kubectl import main as plugin

from tests.support.polling import wait_until

OWN_PARSERS = {name: factory for name, factory in PARSERS.items() if factory.startswith("raftkv_node.")}
_CONTEXT = multiprocessing.get_context("forkserver")
_SLOW_IMPORTS = (
    *("pytest", "raftkv_operator.main", "raftkv_operator.kubectl.commands", "raftkv_node.bench.cli"),
    *("raftkv_node.backup.archive.cli", "raftkv_node.follow.cli", "raftkv_node.history.revert_cli"),
)
_CONTEXT.set_forkserver_preload(
    [*_SLOW_IMPORTS, __name__, *(factory.partition(":")[0] for factory in OWN_PARSERS.values())]
)


class Command:
    """A running command. Its working directory is `root/work`, and its `TMPDIR` is `root/tmp`."""

    def __init__(
        self,
        root: Path,
        words: Sequence[str],
        default_endpoint: str,
        environment: Mapping[str, str] | None = None,
        address_space_bytes: int = 0,
        max_file_bytes: int = 0,
    ) -> None:
        self._max_file_bytes = max_file_bytes
        self.words, self.work, self.tmp = list(words), root / "work", root / "tmp"
        self.stdout, self.stderr = root / "stdout", root / "stderr"
        for directory in (self.work, self.tmp):
            directory.mkdir(parents=True, exist_ok=True)
        for path in (self.stdout, self.stderr):
            path.write_text("")
        process = _CONTEXT.Process(target=self._run, args=(default_endpoint, environment or {}, address_space_bytes))
        process.start()
        self.process = process

    def _run(self, default_endpoint: str, environment: Mapping[str, str], address_space_bytes: int) -> None:
        os.setsid()
        os.chdir(self.work)
        os.environ.update(environment)
        os.dup2(os.open(self.stdout, os.O_WRONLY), 1)
        os.dup2(os.open(self.stderr, os.O_WRONLY), 2)
        tempfile.tempdir = str(self.tmp)
        flags.DEFAULT_ENDPOINT = default_endpoint  # A developer's own cluster may listen on the real default.
        if address_space_bytes:
            resource.setrlimit(resource.RLIMIT_AS, (address_space_bytes, address_space_bytes))
        if self._max_file_bytes:
            resource.setrlimit(resource.RLIMIT_FSIZE, (self._max_file_bytes, self._max_file_bytes))
        sys.exit((plugin if self.words[0] in plugin.COMMANDS else cli).main(self.words))

    @property
    def output(self) -> str:
        return self.stdout.read_text() + self.stderr.read_text()

    def finish(self, stop_after: str = "") -> int | None:
        """Waits for the command and returns its exit code. It receives SIGTERM once it has printed `stop_after`."""
        try:
            wait_until(
                f"result of {self.words}",
                lambda: not self.process.is_alive() or bool(stop_after and stop_after in self.output),
            )
            self.process.terminate()
            self.process.join(60)
        finally:
            self.process.kill()
            print(*self.words, "\n", self.output)
        return self.process.exitcode
