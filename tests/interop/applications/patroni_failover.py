"""Patroni manages two PostgreSQL servers on a three-member RaftKV cluster: ``make clients ONLY=patroni``.

    python -m tests.interop.applications.patroni_failover FOLDER open|secure

``run.py`` starts this module in its own network namespace. The primary is killed, the replica takes over, and the old
primary rejoins as a replica. Then each RaftKV member is killed in turn, including the leader, and the primary must not
change. ``secure`` enables TLS and a user that can access only Patroni's keys.
"""

from __future__ import annotations

import subprocess
import sys
import time
from pathlib import Path
from typing import Any

from tests.interop.applications.default_cluster import SecureMember
from tests.interop.applications.patroni_members import TTL_SECONDS, Database
from tests.support.engine.certificates import CertificateAuthority
from tests.support.polling import wait_until
from tests.support.server.etcd_process import etcd_programs
from tests.support.server.processes import Cluster, NodeProcess, cluster

START_SECONDS = 120


def enable_auth(store: Cluster, authority: str) -> dict[str, Any]:
    """Enables auth with users and roles as an administrator would, and returns Patroni's connection settings."""
    etcdctl = str(etcd_programs() / "etcdctl")
    for words in (
        "user add root:secret",
        "user grant-role root root",
        "role add patroni",
        "role grant-permission --prefix patroni readwrite /service/demo/",
        "user add patroni:secret",
        "user grant-role patroni patroni",
        "auth enable",
    ):
        endpoint = f"https://{store.members[0].endpoint}"
        command = [etcdctl, "--endpoints", endpoint, "--cacert", authority, *words.split()]
        subprocess.run(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, timeout=60, check=True)
    return {"protocol": "https", "cacert": authority, "username": "patroni", "password": "secret"}


def is_replica(one: Database) -> bool:
    state = one.state()
    return state.get("role") == "replica" and state.get("replication_state") == "streaming"


def is_primary(one: Database) -> bool:
    state = one.state()
    return state.get("role") in ("primary", "master") and state.get("state") == "running"


def rows(one: Database) -> int:
    """Returns the row count, or 0 if the table has not been replicated yet."""
    if not one.query("SELECT to_regclass('kept')"):
        return 0
    return int(one.query("SELECT count(*) FROM kept"))


def failover(first: Database, second: Database) -> None:
    """Checks that `second` takes over with all rows, and that `first` rejoins as its replica."""
    wait_until("rows on the replica", lambda: rows(second) == 1000)
    begin = time.monotonic()
    first.kill()
    wait_until("new primary", lambda: is_primary(second), START_SECONDS)
    print(f"    the replica took over after {time.monotonic() - begin:.0f} s; the lease has {TTL_SECONDS} s")
    second.query("INSERT INTO kept SELECT generate_series(1001, 2000)")
    first.start()
    wait_until("the old primary as a replica", lambda: is_replica(first), START_SECONDS)
    wait_until("all rows on it", lambda: rows(first) == 2000)
    print("    the old primary follows it")


def without_each_member(store: Cluster, primary: Database) -> None:
    """Kills each member in turn. Patroni's timeout is longer than an election, so the primary must not change."""
    timeline = primary.state()["timeline"]
    for member in [store.leader(), *store.members]:
        member.kill()
        until = time.monotonic() + TTL_SECONDS / 2
        while time.monotonic() < until:
            primary.query("INSERT INTO kept VALUES (0)")
            time.sleep(0.2)
        member.start()
        store.wait_healthy()
    state = primary.state()
    assert is_primary(primary) and state["timeline"] == timeline, state
    print("    each member of RaftKV was killed, the leader first: the primary stayed")


def main(folder: Path, *, secure: bool) -> None:
    databases: list[Database] = []
    authority = CertificateAuthority(folder)
    authority.pair("server")
    with cluster(folder, 3, "adr", (), SecureMember if secure else NodeProcess) as store:
        address: dict[str, Any] = {"hosts": [one.endpoint for one in store.members]}
        if secure:
            address |= enable_auth(store, authority.file)
        try:
            for number, name in enumerate(("first", "second")):
                one = Database(name, folder / name, 5432 + number, 8008 + number, address)
                databases.append(one)
                one.start()
                wait_until(f"{name} database", lambda one=one: is_primary(one) or is_replica(one), START_SECONDS)
            first, second = databases
            first.query("CREATE TABLE kept (number int); INSERT INTO kept SELECT generate_series(1, 1000)")
            failover(first, second)
            without_each_member(store, second)
        finally:
            for one in databases:
                one.stop()
                print(
                    f"    {one.name}'s Patroni complained {len(one.unexpected_errors())} times",
                    *one.unexpected_errors(),
                    sep="\n      ",
                )


if __name__ == "__main__":
    main(Path(sys.argv[1]), secure=sys.argv[2] == "secure")
