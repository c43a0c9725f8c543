"""Replays the calls of Kamaji's etcd driver against the manifests of docs/kamaji.md. Kamaji itself does not run."""

from __future__ import annotations

import datetime
from collections.abc import Callable
from typing import Any

import grpc
import pytest
import yaml
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.x509.oid import ExtendedKeyUsageOID
from raftkv_node.pb import rpc_pb2 as pb

from tests.deployment.e2e.kube import Kubectl, service_address
from tests.deployment.e2e.secure_clients import over_tls, secret_data
from tests.deployment.e2e.trials import Trial
from tests.support.manual import code_example
from tests.support.server.users import READWRITE, Client, grant, refusal

pytestmark = [pytest.mark.slow, pytest.mark.long]
TENANT, PREFIX, END = "blue", b"/blue/", b"/blue0"


def manifest(fragment: str) -> dict[str, Any]:
    return yaml.safe_load(code_example("docs/kamaji.md", "yaml", fragment))


def tenant_certificate(ca: bytes, ca_key: bytes) -> dict[str, bytes]:
    """Returns the files that Kamaji gives a tenant's API server."""
    key, now = rsa.generate_private_key(65537, 2048), datetime.datetime.now(datetime.UTC)
    subject = x509.Name.from_rfc4514_string(f"CN={TENANT},O=system:masters")
    issuer = x509.load_pem_x509_certificate(ca).subject
    builder = x509.CertificateBuilder(issuer, subject, key.public_key(), x509.random_serial_number())
    builder = builder.not_valid_before(now).not_valid_after(now + datetime.timedelta(days=3650))
    builder = builder.add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.CLIENT_AUTH]), False)
    builder = builder.add_extension(x509.KeyUsage(True, *[False] * 8), True)
    signed, pem = (
        builder.sign(serialization.load_pem_private_key(ca_key, None), hashes.SHA256()),
        serialization.Encoding.PEM,
    )
    private = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    return {"ca.crt": ca, "tls.crt": signed.public_bytes(pem), "tls.key": private}


def test_kamaji_can_add_limit_and_remove_a_tenant(kubectl: Kubectl, new_cluster: Callable[..., Trial]) -> None:
    store, settings = manifest("kind: RaftKVCluster"), manifest("kind: DataStore")["spec"]
    trial = new_cluster(store["metadata"]["name"])
    trial.resource["spec"] = store["spec"] | {"storage": trial.resource["spec"]["storage"]}
    trial.create()

    def content(section: str, field: str) -> bytes:
        reference = settings["tlsConfig"][section][field]["secretReference"]
        return secret_data(kubectl, reference["name"])[reference["keyPath"]]

    ca = content("certificateAuthority", "certificate")
    own = {
        "tls.crt": content("clientCertificate", "certificate"),
        "tls.key": content("clientCertificate", "privateKey"),
    }
    issued = tenant_certificate(ca, content("certificateAuthority", "privateKey"))
    host = settings["endpoints"][0].removesuffix(":2379").replace("kamaji-system", kubectl.namespace)
    address = service_address(kubectl, trial.name)
    with over_tls({"ca.crt": ca, **own}, host)(address) as first, over_tls(issued, host)(address) as second:
        kamaji, tenant = Client(None, connection=first), Client(None, connection=second)
        assert kamaji.auth.AuthStatus(pb.AuthStatusRequest()).enabled
        assert refusal(kamaji.auth.UserGet, pb.AuthUserGetRequest(name=TENANT))[1] == "etcdserver: user name not found"
        kamaji.auth.UserAdd(pb.AuthUserAddRequest(name=TENANT, password="unused", options={"no_password": True}))
        assert refusal(kamaji.auth.RoleGet, pb.AuthRoleGetRequest(role=TENANT))[1] == "etcdserver: role name not found"
        kamaji.auth.RoleAdd(pb.AuthRoleAddRequest(name=TENANT))
        grant(kamaji, TENANT, READWRITE, PREFIX, END)
        kamaji.auth.UserGrantRole(pb.AuthUserGrantRoleRequest(user=TENANT, role=TENANT))

        # A linearizable read waits for a change of users. A write on a lagging member would have to be retried.
        listing = pb.RangeRequest(key=PREFIX, range_end=END)
        assert not tenant.kv.Range(listing).kvs
        tenant.kv.Put(pb.PutRequest(key=PREFIX + b"a"))
        assert refusal(tenant.kv.Put, pb.PutRequest(key=b"/red/a"))[0] == grpc.StatusCode.PERMISSION_DENIED

        (quota,) = manifest("quotas:")["spec"]["quotas"]
        trial.patch({"quotas": [quota | {"maxKeys": 1}]})
        kubectl.run("wait", f"rkv/{trial.name}", "--for=condition=QuotasApplied", "--timeout=240s")
        assert "quota exceeded" in refusal(tenant.kv.Put, pb.PutRequest(key=PREFIX + b"b"))[1]
        trial.wait("readiness with an undeclared user", trial.matches_spec)
        assert kamaji.auth.UserGet(pb.AuthUserGetRequest(name=TENANT)).roles == [TENANT]
        assert tenant.kv.Range(listing).count == 1

        kamaji.auth.RoleDelete(pb.AuthRoleDeleteRequest(role=TENANT))
        assert kamaji.kv.DeleteRange(pb.DeleteRangeRequest(key=PREFIX, range_end=END)).deleted == 1
        kamaji.auth.UserDelete(pb.AuthUserDeleteRequest(name=TENANT))
        assert refusal(tenant.kv.Range, listing)[0] == grpc.StatusCode.PERMISSION_DENIED
