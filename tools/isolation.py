"""Hides the user's credentials and endpoints from tests, demos and benchmarks.

The packages `tests` and `benchmarks` call `isolate` when they are imported, so no entry point can forget it.
"""

from __future__ import annotations

import os
import tempfile

from tools import BINARIES

MARKER = "TESTS_ISOLATED"
"""Set in an isolated process. Its children keep their variables, because a test has set those deliberately."""

_REMOVED_PREFIXES = (
    *("KUBERNETES_", "KUBECTL_", "HELM_", "ETCD_", "ETCDCTL_", "RAFTKV_"),
    *("AWS_", "MINIO_", "PATRONI_", "PG", "DOCKER_", "BUILDX_", "BUILDKIT_"),
)
_BUILD_SETTINGS = ("RAFTKV_INTERPRETED",)
_OVERRIDES = {
    # If these were only unset, clients would fall back to the home directory, a service account or a metadata server.
    "KUBECONFIG": os.devnull,
    "KUBERC": "off",
    "AWS_CONFIG_FILE": os.devnull,
    "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
    "BOTO_CONFIG": os.devnull,
    "AWS_EC2_METADATA_DISABLED": "true",
}
_LOCAL_DOCKER = "unix:///var/run/docker.sock"
_OTHER_TMPDIR = "/var/tmp"
"""Replaces a temporary directory with the mount option noexec, because tests run programs that they create."""


def isolate() -> None:
    """Removes ambient credentials and endpoints from the environment, and adds the downloaded binaries to PATH."""
    if MARKER in os.environ:
        return
    docker = os.environ.get("DOCKER_HOST", "")
    for name in list(os.environ):
        if name.startswith(_REMOVED_PREFIXES) and name not in _BUILD_SETTINGS:
            del os.environ[name]
    os.environ.update(_OVERRIDES)
    # DOCKER_HOST also overrides the current context in ~/.docker, which may be remote.
    os.environ["DOCKER_HOST"] = docker if docker.startswith("unix://") else _LOCAL_DOCKER
    os.environ["PATH"] = os.pathsep.join([str(BINARIES), *os.get_exec_path()])
    if os.statvfs(tempfile.gettempdir()).f_flag & os.ST_NOEXEC and os.access(_OTHER_TMPDIR, os.W_OK):
        os.environ["TMPDIR"] = tempfile.tempdir = _OTHER_TMPDIR
    os.environ[MARKER] = "1"
