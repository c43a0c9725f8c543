"""A cluster that requires client certificates, and whose certificates, CA and data a test can replace."""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from raftkv_client import Client, Tls
from raftkv_node.pb import rpc_pb2
from raftkv_node.remote.client import Access, Remote, stub

from tests.support.client.clusters import make_member
from tests.support.engine.certificates import CertificateAuthority
from tests.support.server.etcd_process import EtcdProcess
from tests.support.server.processes import RAFTKV, START_SECONDS, Cluster, NodeProcess


class SecureCluster(Cluster):
    """The members and the clients share one CA file. `ca.pair("client")` renews the files of `tls` and `access`."""

    def __init__(self, root: Path, size: int) -> None:
        super().__init__(root, size, None, (), make_member)
        self.root, self.trusted = root, root / "trusted.crt"
        self.ca = CertificateAuthority(root)
        self.trust(self.ca)
        server, client = self.ca.pair("server"), self.ca.pair("client")
        self.urls = [f"https://{member.endpoint}" for member in self.members]
        self.tls = Tls(self.trusted, client.cert, client.key)
        self.access = Access("cluster", tuple(self.urls), self.trusted, Path(client.cert), Path(client.key))
        for member, url in zip(self.members, self.urls, strict=True):
            member.arguments += ["--listen-client-urls", url, "--advertise-client-urls", url, "--client-cert-auth"]
            member.arguments += ["--cert-file", server.cert, "--key-file", server.key]
            member.arguments += ["--trusted-ca-file", str(self.trusted)]

    def trust(self, *authorities: CertificateAuthority) -> None:
        self.trusted.write_bytes(b"".join(Path(ca.file).read_bytes() for ca in authorities))

    def renew(self, ca: CertificateAuthority) -> None:
        self.ca = ca
        ca.pair("server")
        ca.pair("client")

    def client(self) -> Client:
        return Client(self.urls, tls=self.tls, timeout=START_SECONDS)

    def wait_healthy(self) -> None:
        for url in self.urls:
            with Client(url, tls=self.tls, timeout=START_SECONDS) as client:
                client.get("health")

    def restart(self, member: NodeProcess) -> None:
        member.stop()
        member.start()
        self.wait_healthy()

    def save(self) -> Path:
        self.wait_healthy()
        with closing(Remote(self.access)) as remote:
            pieces = stub("Maintenance", remote.channel()).Snapshot(rpc_pb2.SnapshotRequest(), timeout=START_SECONDS)
            (backup := self.root / "backup.db").write_bytes(b"".join(piece.blob for piece in pieces))
        return backup

    def restore(self, backup: Path) -> None:
        """Restores every member without a revision bump."""
        self.kill_all()
        for member in self.members:
            shutil.rmtree(member.data_dir)
            command = [member.programs / "etcdutl" if isinstance(member, EtcdProcess) else RAFTKV]
            command += ["snapshot", "restore", backup, "--name", member.name, "--data-dir", member.data_dir]
            command += ["--initial-cluster", self.initial_cluster(), "--initial-advertise-peer-urls", member.peer_url]
            subprocess.run([*command, "--bump-revision=0"], check=True, timeout=START_SECONDS)
        self.start()


@contextmanager
def secure_cluster(root: Path, size: int) -> Iterator[SecureCluster]:
    made = SecureCluster(root, size)
    try:
        made.start()
        yield made
    finally:
        made.kill_all()
