"""PostgreSQL under Patroni, which elects the primary by a lease in a key-value store."""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import subprocess
import urllib.error
import urllib.request
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from tests.interop.applications.suites import make_environment, python_of

TTL_SECONDS = 20
"""The minimum that Patroni accepts."""
_EXPECTED_ERRORS = re.compile(
    "Connection (refused|reset)|Response ended prematurely|Retry got exception: connection problems|is not running"
    "|Invalid auth token|Read timed out"
)
"""Expected errors. A restarted member forgets its auth tokens, as etcd does, and calls block during an election."""
_SETTINGS = {"ttl": TTL_SECONDS, "loop_wait": 3, "retry_timeout": 5, "postgresql": {"use_pg_rewind": True}}


def programs() -> Path:
    """Returns Debian's bin directory of the newest PostgreSQL, or a nonexistent path if none is installed."""
    versions = [int(one.parts[-3]) for one in Path("/usr/lib/postgresql").glob("*/bin/postgres")]
    return Path("/usr/lib/postgresql") / str(max(versions, default="none")) / "bin"


def prepare() -> str | None:
    """Installs Patroni. Returns a description of the missing prerequisite, if any."""
    if not programs().exists():
        return "there is no PostgreSQL (apt-get install postgresql)"
    make_environment("patroni", "patroni[etcd3]==4.1.*", "psycopg[binary]")
    return None


@dataclass
class Database:
    """A PostgreSQL server with its Patroni, which can be killed and restarted."""

    name: str
    folder: Path
    port: int
    rest_port: int
    store: dict[str, Any]
    """Patroni's connection settings for its key-value store."""
    process: subprocess.Popen[bytes] | None = None
    environment: dict[str, str] = field(default_factory=dict)

    @property
    def user(self) -> str | None:
        """The user to switch to, because PostgreSQL refuses to run as root."""
        return "postgres" if os.geteuid() == 0 else None

    def _configuration(self) -> dict[str, Any]:
        everybody = [f"host {what} all 127.0.0.1/32 trust" for what in ("all", "replication")]
        rest, accounts = f"127.0.0.1:{self.rest_port}", {"username": "postgres", "password": "secret"}
        return {
            "scope": "demo",
            "name": self.name,
            "restapi": {"listen": rest, "connect_address": rest},
            "etcd3": self.store,
            "bootstrap": {"dcs": _SETTINGS, "initdb": [{"encoding": "UTF8"}, "data-checksums"]},
            "postgresql": {
                "listen": f"127.0.0.1:{self.port}",
                "connect_address": f"127.0.0.1:{self.port}",
                "data_dir": str(self.folder / "data"),
                "bin_dir": str(programs()),
                "pgpass": str(self.folder / "pgpass"),
                "authentication": {"superuser": accounts, "replication": accounts},
                "parameters": {"unix_socket_directories": str(self.folder), "shared_buffers": "16MB"},
                "pg_hba": everybody,
            },
        }

    def start(self) -> None:
        """Starts Patroni. Its configuration is written as JSON, which is valid YAML."""
        self.folder.mkdir(parents=True, exist_ok=True)
        settings = self.folder / "patroni.yaml"
        settings.write_text(json.dumps(self._configuration(), indent=2))
        if self.user:
            shutil.chown(self.folder, self.user)
        # The cache may be in root's home directory, which PostgreSQL's user cannot enter.
        if not (environment := self.folder / "environment").exists():
            shutil.copytree(python_of("patroni").parents[1], environment, symlinks=True)
        patroni = (environment / "bin" / "python", "-m", "patroni")
        with (self.folder / "log").open("ab") as log:
            self.process = subprocess.Popen(
                [*patroni, settings],
                cwd=self.folder,
                env=os.environ | self.environment,
                user=self.user,
                extra_groups=[],
                stdout=log,
                stderr=log,
            )

    def kill(self) -> None:
        """Kills Patroni and PostgreSQL without a shutdown, as in a power failure."""
        assert self.process is not None
        postmaster = int((self.folder / "data" / "postmaster.pid").read_text().splitlines()[0])
        self.process.kill()
        os.kill(postmaster, signal.SIGKILL)
        self.process.wait()

    def stop(self) -> None:
        if self.process is not None and self.process.poll() is None:
            self.process.terminate()
            self.process.wait(60)

    def state(self) -> dict[str, Any]:
        """Returns Patroni's status, or an empty dict if Patroni does not respond."""
        try:
            with urllib.request.urlopen(f"http://127.0.0.1:{self.rest_port}/patroni", timeout=5) as answer:
                return dict(json.load(answer))
        except urllib.error.HTTPError as error:
            return dict(json.load(error))
        except (OSError, ValueError):
            return {}

    def query(self, words: str) -> str:
        """Runs an SQL statement and returns its output. Raises `subprocess.CalledProcessError` if it fails."""
        address = f"host=127.0.0.1 port={self.port} user=postgres dbname=postgres connect_timeout=5"
        command = [str(programs() / "psql"), address, "--no-psqlrc", "-qAt", "-v", "ON_ERROR_STOP=1", "-c", words]
        done = subprocess.run(command, capture_output=True, text=True, timeout=30, check=True)
        return done.stdout.strip()

    def unexpected_errors(self) -> list[str]:
        """Returns the log's warnings and errors, except those that killing databases and members must cause."""
        log = (self.folder / "log").read_text()
        found = re.findall(r"^\S+ \S+ ((?:WARNING|ERROR|CRITICAL): .*)", log, re.MULTILINE)
        return list(dict.fromkeys(line for line in found if not _EXPECTED_ERRORS.search(line)))
