"""Builds the toolbox, an idle pod in which an administrator runs ``raftkv`` commands against one cluster.

The pod's variables hold ordinary flags, so the toolbox also works with the image of an earlier release.
It has no owner and no deadline, because its scratch directory may hold the only copy of a snapshot.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final

from raftkv_operator.api import constants
from raftkv_operator.api.auth import ROOT
from raftkv_operator.api.location import BackupLocation
from raftkv_operator.api.types import Object
from raftkv_operator.backups.objects import Cluster, archive_place
from raftkv_operator.kubectl import salvage
from raftkv_operator.resources import helper_pods
from raftkv_operator.resources.client_settings import client_settings
from raftkv_operator.resources.connection_secret import PASSWORD

_USER_DIR: Final = "/etc/raftkv/user"


class UnknownUserError(Exception):
    """The cluster has no Secret with the requested user's password."""


@dataclass(slots=True)
class _Access:
    """The variables, volumes and mounts that give the pod its credentials."""

    env: list[Object] = field(default_factory=list)
    volumes: list[Object] = field(default_factory=list)
    mounts: list[Object] = field(default_factory=list)

    def export(self, **variables: str) -> None:
        self.env += [{"name": name, "value": value} for name, value in variables.items()]

    def add_cluster(self, cluster: Cluster) -> None:
        names = cluster.names
        settings = client_settings(cluster.spec, names, cluster.members, any_member=True)
        flags = dict(argument.split("=", 1) for argument in settings.arguments)
        # Commands differ in the name of the token's flag, and some have none.
        self.export(TOKEN_FILE=flags.pop("--token-file"))
        # The last endpoint is the Service. With it, `raftkv contents` would count one member's clients twice.
        flags["--endpoints"] = flags["--endpoints"].rsplit(",", 1)[0]
        self.export(
            CLUSTER=" ".join(f"{flag}={value}" for flag, value in flags.items()),
            DOMAIN=f"{names.peer_service}.{names.namespace}.svc",
        )
        self.volumes += settings.volumes
        self.mounts += settings.mounts

    def add_login(self, cluster: Cluster, user: str) -> None:
        auth = cluster.spec.auth
        declared = [one.name for one in auth.users] if auth is not None and auth.enabled else []
        if user not in (ROOT, *declared):
            remedy = f"Choose one of: {', '.join(declared)}" if declared else "Omit --user"
            raise UnknownUserError(f"spec.auth of {cluster.names.cluster} enables no user {user}. {remedy}")
        self.export(LOGIN=f"--user={user} --password-file={_USER_DIR}/{PASSWORD}" if declared else "")
        if declared:
            volume = helper_pods.secret_volume("user", cluster.names.user_secret(user))
            volume["secret"]["optional"] = True  # A replica cluster has no such Secret, but its admin token works.
            self.volumes.append(volume)
            self.mounts.append(helper_pods.secret_mount("user", _USER_DIR))

    def add_storage(self, cluster: Cluster, location: BackupLocation) -> None:
        self.export(ARCHIVE=archive_place(location, cluster), DECRYPT=" ".join(location.flags()))
        self.env += location.env()
        # With encryption to recipients, the private key may be kept outside Kubernetes.
        self.volumes += [*location.volumes(), *location.key_volumes(optional=True)]
        self.mounts += [*location.mounts(read_only=True), *location.key_mounts()]


def pod(
    cluster: Cluster, user: str, storage: BackupLocation | None, size: str | None, storage_class: str | None
) -> Object:
    """Builds the pod. With a ``size`` or a class, its scratch directory is a volume instead of the node's disk."""
    access, runs_as = _Access(), cluster.runs_as
    access.add_cluster(cluster)
    access.add_login(cluster, user)
    if storage is not None:
        access.add_storage(cluster, storage)
    access.export(HOME=helper_pods.SCRATCH_DIR)
    container = helper_pods.container("toolbox", ["infinity"], runs_as, access.env, access.mounts)
    spec = {
        **helper_pods.pod(runs_as, access.volumes),
        **helper_pods.where(cluster.spec),
        "terminationGracePeriodSeconds": 1,  # As PID 1, sleep ignores SIGTERM.
        "containers": [{**container, "command": ["sleep"], "workingDir": helper_pods.SCRATCH_DIR}],
    }
    if size or storage_class:
        claim = salvage.claim_spec(size or cluster.spec.storage_size, storage_class)
        spec["volumes"] = [{"name": "scratch", "ephemeral": {"volumeClaimTemplate": {"spec": claim}}}, *access.volumes]
    name = cluster.names.cluster
    labels = {
        constants.LABEL_NAME: "raftkv-toolbox",
        # The cluster's NetworkPolicy admits the pods that have these two labels.
        constants.LABEL_INSTANCE: name,
        constants.LABEL_MANAGED_BY: constants.MANAGED_BY,
    }
    metadata = {
        "name": f"{name}-toolbox",
        "namespace": cluster.names.namespace,
        "labels": labels,
        "annotations": {"kubectl.kubernetes.io/default-container": "toolbox"},
    }
    return helper_pods.customize({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}, runs_as)
