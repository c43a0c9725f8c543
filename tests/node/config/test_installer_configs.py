"""A member starts with the configurations that common installers give etcd, and enforces their client certificates."""

import os
import shlex
import subprocess
from pathlib import Path

import grpc
import pytest
from raftkv_node.config.flag import Treatment
from raftkv_node.config.loading import Settings
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from tests.support.engine.certificates import CertificateAuthority
from tests.support.polling import wait_until
from tests.support.server.processes import CHANNEL_OPTIONS, RAFTKV, START_SECONDS, channel, free_ports
from tests.support.storage import disk_level, durability_variables

TLS_FLAGS = """
    --cert-file={cert} --key-file={key} --trusted-ca-file={ca} --client-cert-auth=true
    --peer-cert-file={cert} --peer-key-file={key} --peer-trusted-ca-file={ca} --peer-client-cert-auth=true
    --name=n1 --data-dir={data} --listen-client-urls=https://{client} --advertise-client-urls=https://{client}
    --listen-peer-urls=https://{peer} --initial-advertise-peer-urls=https://{peer} --initial-cluster=n1=https://{peer}
"""
KUBEADM = """
    --listen-metrics-urls=http://{other} --snapshot-count=10000 --feature-gates=InitialCorruptCheck=true
    --experimental-initial-corrupt-check=true --watch-progress-notify-interval=5s
"""
TALOS = """
    --auto-tls=false --peer-auto-tls=false --initial-cluster-state=new --experimental-initial-corrupt-check=true
    --experimental-watch-progress-notify-interval=5s --experimental-compact-hash-check-enabled=true
"""
K0S = """
    --enable-pprof=false --log-level=info --tls-min-version=TLS1.2
    --auth-token=jwt,priv-key={key},sign-method=ES256,ttl=10m
    --cipher-suites=TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256
"""
KUBESPRAY = """
    ETCD_DATA_DIR={data} ETCD_NAME=etcd1 ETCD_INITIAL_CLUSTER=etcd1=https://{peer} ETCD_INITIAL_CLUSTER_STATE=new
    ETCD_ADVERTISE_CLIENT_URLS=https://{client} ETCD_INITIAL_ADVERTISE_PEER_URLS=https://{peer}
    ETCD_LISTEN_CLIENT_URLS=https://{client} ETCD_LISTEN_PEER_URLS=https://{peer} ETCD_INITIAL_CLUSTER_TOKEN=k8s_etcd
    ETCD_METRICS=basic ETCD_ELECTION_TIMEOUT=5000 ETCD_HEARTBEAT_INTERVAL=250 ETCD_PROXY=off ETCD_ENABLE_V2=true
    ETCD_AUTO_COMPACTION_RETENTION=8 ETCD_SNAPSHOT_COUNT=100000 ETCD_QUOTA_BACKEND_BYTES=2147483648
    ETCD_MAX_REQUEST_BYTES=1572864 ETCD_LOG_LEVEL=info ETCD_MAX_SNAPSHOTS=5 ETCD_MAX_WALS=5
    ETCD_TRUSTED_CA_FILE={ca} ETCD_CERT_FILE={cert} ETCD_KEY_FILE={key} ETCD_CLIENT_CERT_AUTH=true
    ETCD_PEER_TRUSTED_CA_FILE={ca} ETCD_PEER_CERT_FILE={cert} ETCD_PEER_KEY_FILE={key} ETCD_PEER_CLIENT_CERT_AUTH=True
    ETCD_EXPERIMENTAL_INITIAL_CORRUPT_CHECK=True ETCD_EXPERIMENTAL_WATCH_PROGRESS_NOTIFY_INTERVAL=5s
    ETCDCTL_ENDPOINTS=https://{client}
"""
RKE2 = """
advertise-client-urls: https://{client}
client-transport-security:
  cert-file: {cert}
  client-cert-auth: true
  key-file: {key}
  trusted-ca-file: {ca}
data-dir: {data}
election-timeout: 5000
experimental-initial-corrupt-check: true
experimental-watch-progress-notify-interval: 5000000000
heartbeat-interval: 500
initial-advertise-peer-urls: https://{peer}
initial-cluster: server-1a2b=https://{peer}
initial-cluster-state: new
listen-client-http-urls: https://{other}
listen-client-urls: https://{client}
listen-peer-urls: https://{peer}
log-outputs:
- stderr
logger: zap
name: server-1a2b
peer-transport-security:
  cert-file: {cert}
  client-cert-auth: true
  key-file: {key}
  trusted-ca-file: {ca}
snapshot-count: 10000
socket-options:
  reuse-address: true
  reuse-port: true
"""
DEBIAN = """
    DAEMON_ARGS= ETCD_NAME=host ETCD_DATA_DIR={data}/default ETCD_LOGGER=zap ETCD_LOG_OUTPUTS=systemd/journal
    ETCD_LISTEN_CLIENT_URLS=http://{client} ETCD_ADVERTISE_CLIENT_URLS=http://{client}
    ETCD_LISTEN_PEER_URLS=http://{peer} ETCD_DISCOVERY_FALLBACK=proxy
"""
INSTALLERS = {
    "kubeadm": (TLS_FLAGS + KUBEADM, "", ""),
    "Talos": (TLS_FLAGS + TALOS, "", ""),
    "k0s": (TLS_FLAGS + K0S, "", ""),
    "kubespray": ("", KUBESPRAY, ""),
    "rke2": ("--config-file={file}", "", RKE2),
    "Debian": ("", DEBIAN, ""),
}
"""Flags, variables and configuration file."""


def put(connection, timeout):
    request = rpc_pb2.PutRequest(key=b"k", value=b"v")
    with connection:
        return rpc_pb2_grpc.KVStub(connection).Put(request, timeout=timeout).header.revision


@pytest.mark.slow
@pytest.mark.parametrize("installer", INSTALLERS)
def test_member_serves_clients_with_the_configurations_that_common_etcd_installers_generate(installer, tmp_path):
    authority = CertificateAuthority(tmp_path)
    pair = authority.pair("member")
    files = {"ca": Path(authority.file), "cert": Path(pair.cert), "key": Path(pair.key)}
    client, peer, other = (f"127.0.0.1:{port}" for port in free_ports(3))
    places = {"client": client, "peer": peer, "other": other, "data": tmp_path / "data", "file": tmp_path / "config"}
    flags, variables, file = (text.format(**places, **files) for text in INSTALLERS[installer])
    # A configuration file replaces all variables, so it must declare the level too.
    places["file"].write_text(f"{file}\nminimum-durability: {disk_level(tmp_path).value}\n")
    arguments, environment = shlex.split(flags), dict(word.split("=", 1) for word in variables.split())
    treatments = {one.treatment for one in Settings(arguments, environment).findings(bootstrapping=True)}
    assert treatments <= {Treatment.IMPLEMENTED, Treatment.IGNORED}

    log = tmp_path / "log"
    inherited = {name: value for name, value in os.environ.items() if not name.startswith(("ETCD_", "RAFTKV_"))}
    environment |= durability_variables(tmp_path)
    with log.open("wb") as output:
        process = subprocess.Popen([RAFTKV, "node", *arguments], env=inherited | environment, stderr=output)

    def has_written():
        assert process.poll() is None, log.read_text()
        try:
            return put(connect(), START_SECONDS) >= 2
        except grpc.RpcError:
            return False

    def connect(identity=("key", "cert")):
        if installer == "Debian":
            return channel(client)
        credentials = grpc.ssl_channel_credentials(*(files[name].read_bytes() for name in ("ca", *identity)))
        return grpc.secure_channel(client, credentials, options=CHANNEL_OPTIONS)

    try:
        wait_until("write", has_written)
        if installer != "Debian":
            with pytest.raises(grpc.RpcError) as refused:
                put(connect(identity=()), START_SECONDS)
            assert refused.value.code() == grpc.StatusCode.UNAVAILABLE
    finally:
        process.kill()
        process.wait()
