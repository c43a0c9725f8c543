"""The credentials, ports and command lines of a Kubernetes control plane whose store is one RaftKV member.

This module starts no process. The supervisor and the tests run the commands.

Every port is on loopback and requires credentials. The API server accepts bearer tokens. The store and the kubelets
accept only client certificates of the playground's CA. The controller manager and the scheduler do not listen.
"""

from __future__ import annotations

import base64
import secrets
import socket
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Self

import yaml

from raftkv_playground.certificates import CertificateAuthority, write_private
from raftkv_playground.programs import Programs

HOST = "127.0.0.1"
CLUSTER_NAME = "raftkv-playground"
"""Name of the cluster and of the context in every kubeconfig."""
RAFTKV = Path(sys.executable).with_name("raftkv")
_ENDPOINT_CONTROLLERS = ("endpoints", "endpointslice", "endpointslice-mirroring")
"""Controllers that cannot work, because Kubernetes rejects endpoints on loopback. See `kubelet.endpoints`."""


class ControlPlane:
    """Writes new credentials to ``directory``, and reserves ports until `close`. Raises OSError."""

    def __init__(
        self, directory: Path, programs: Programs, *, port: int = 0, service_network: str = "127.78.0.0/20"
    ) -> None:
        self.directory = directory
        self._programs = programs
        self._service_network = service_network
        self._reservations: list[socket.socket] = []
        self.port = self._reserve(port)
        self.url = f"https://{HOST}:{self.port}"
        self.store_port = self._reserve(0)
        self.store_url = f"https://{HOST}:{self.store_port}"
        self._peer_url = f"https://{HOST}:{self._reserve(0)}"

        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        self.ca = CertificateAuthority(directory)
        self.ca_file = self.ca.file
        self._api_server = self.ca.issue("apiserver", [HOST])
        self._store = self.ca.issue("store", [HOST])
        self._signing = self.ca.issue("service-accounts", [])
        self.token = secrets.token_hex(16)
        """The administrator's bearer token."""
        write_private(directory / "tokens.csv", f"{self.token},admin,admin,system:masters\n".encode())
        self.kubeconfig = directory / "kubeconfig"
        self.write_kubeconfig(self.kubeconfig, "admin", self.token)

    def _reserve(self, port: int) -> int:
        """Binds a port without listening, so that the kernel gives it to nobody else while its server is down."""
        holder = socket.socket()
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            holder.bind((HOST, port))
        except OSError as error:
            holder.close()
            raise OSError(f"cannot listen on {HOST}:{port}: {error.strerror}. Set another --port.") from error
        self._reservations.append(holder)
        return int(holder.getsockname()[1])

    def close(self) -> None:
        while self._reservations:
            self._reservations.pop().close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def write_kubeconfig(self, path: Path, user: str, token: str, namespace: str = "default") -> None:
        """Writes a kubeconfig that only its owner can read."""
        ca = base64.b64encode(self.ca_file.read_bytes()).decode()
        context = {"cluster": CLUSTER_NAME, "user": user, "namespace": namespace}
        config = {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": CLUSTER_NAME, "cluster": {"server": self.url, "certificate-authority-data": ca}}],
            "users": [{"name": user, "user": {"token": token}}],
            "contexts": [{"name": CLUSTER_NAME, "context": context}],
            "current-context": CLUSTER_NAME,
        }
        path.parent.mkdir(parents=True, exist_ok=True)
        write_private(path, yaml.safe_dump(config).encode())

    def store_variables(self) -> dict[str, str]:
        """Returns the environment variables with which etcdctl and raftkv connect to the store."""
        return {
            "ETCDCTL_ENDPOINTS": self.store_url,
            "ETCDCTL_CACERT": str(self.ca_file),
            "ETCDCTL_CERT": str(self._api_server.certificate),
            "ETCDCTL_KEY": str(self._api_server.key),
        }

    def store_command(self, data_dir: Path | None = None) -> list[str]:
        tls = {
            "cert-file": self._store.certificate,
            "key-file": self._store.key,
            "trusted-ca-file": self.ca_file,
            "client-cert-auth": "true",
        }
        return [
            *(str(RAFTKV), "node", "--name=store", f"--data-dir={data_dir or self.directory / 'data'}"),
            f"--listen-client-urls={self.store_url}",
            f"--advertise-client-urls={self.store_url}",
            f"--listen-peer-urls={self._peer_url}",
            f"--initial-advertise-peer-urls={self._peer_url}",
            f"--initial-cluster=store={self._peer_url}",
            *(f"--{port}{flag}={value}" for port in ("", "peer-") for flag, value in tls.items()),
            "--minimum-durability=process",  # Every start discards the data.
            "--watch-progress-notify-interval=5s",  # kubeadm sets this for the API server's watch cache.
        ]

    def api_server_command(self, store_urls: Sequence[str] = ()) -> list[str]:
        """Returns the API server's command. With ``store_urls``, it connects to another store, without a login."""
        certificate, key = self._api_server
        login = [f"--etcd-cafile={self.ca_file}", f"--etcd-certfile={certificate}", f"--etcd-keyfile={key}"]
        return [
            str(self._programs.api_server),
            f"--etcd-servers={','.join(store_urls or [self.store_url])}",
            *([] if store_urls else login),
            *(f"--bind-address={HOST}", f"--advertise-address={HOST}", f"--secure-port={self.port}"),
            *(f"--tls-cert-file={certificate}", f"--tls-private-key-file={key}"),
            f"--token-auth-file={self.directory / 'tokens.csv'}",
            *("--anonymous-auth=false", "--authorization-mode=RBAC"),
            f"--service-account-signing-key-file={self._signing.key}",
            f"--service-account-key-file={self._signing.certificate}",
            "--service-account-issuer=https://kubernetes.default.svc",
            f"--service-cluster-ip-range={self._service_network}",
            "--endpoint-reconciler-type=none",  # The reconciler rejects a loopback address for the API server.
            *(f"--kubelet-client-certificate={certificate}", f"--kubelet-client-key={key}"),
            *(f"--kubelet-certificate-authority={self.ca_file}", "--kubelet-preferred-address-types=InternalIP"),
            "--allow-privileged",
        ]

    def controller_manager_command(self, node_grace_seconds: float = 40.0) -> list[str]:
        return [
            str(self._programs.controller_manager),
            *self._client_flags(),
            f"--controllers=*,{','.join(f'-{name}-controller' for name in _ENDPOINT_CONTROLLERS)}",
            "--use-service-account-credentials",  # Admission policies recognize controllers by these accounts.
            f"--root-ca-file={self.ca_file}",
            f"--service-account-private-key-file={self._signing.key}",
            f"--node-monitor-grace-period={node_grace_seconds:f}s",
            "--node-monitor-period=2s",
            "--pvclaimbinder-sync-period=2s",  # A binding that fails with a conflict waits for the next period.
            f"--flex-volume-plugin-dir={self.directory / 'plugins'}",  # It would create a directory in /usr.
        ]

    def scheduler_command(self) -> list[str]:
        return [str(self._programs.scheduler), *self._client_flags()]

    def _client_flags(self) -> list[str]:
        return [
            *(f"--kubeconfig={self.kubeconfig}", "--leader-elect=false", "--secure-port=0"),
            *("--kube-api-qps=200", "--kube-api-burst=400"),
        ]
