"""Adds an init container to a member's pod template that prepares the disk before the member starts."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from raftkv_operator.api import constants
from raftkv_operator.api.log_buffer import VOLUME
from raftkv_operator.api.preparation import Preparation
from raftkv_operator.api.types import Object

SCRATCH_DIR: Final = "/tmp"
_INHERITED_FIELDS: Final = ("image", "imagePullPolicy", "resources", "securityContext", "terminationMessagePolicy")
_DATA: Final = ("data", VOLUME)
"""The member's mounts that hold its data. The init container does not need the others, such as the admin token."""
_LOG_FLAGS: Final = ("--minimum-durability=", "--adr-")


def prepared(template: Object, preparation: Preparation, extra_env: Sequence[Object] = ()) -> Object:
    """Returns a copy of a pod template with the preparation added. The argument is not modified."""
    pod, meta = template["spec"], template["metadata"]
    annotations = {**meta["annotations"], constants.ANNOTATION_PREPARATION: preparation.title}
    if not preparation.arguments:
        spec = {**pod, "volumes": [*pod["volumes"], *preparation.volumes]}
        return {**template, "metadata": {**meta, "annotations": annotations}, "spec": spec}
    (node,) = pod["containers"]
    # Downloads are staged in the scratch directory, because the root file system is read-only.
    env = [{"name": "TMPDIR", "value": SCRATCH_DIR}, *preparation.environment]
    reserved = {variable["name"] for variable in env}
    log_flags = [flag for flag in node["args"] if preparation.opens_log and flag.startswith(_LOG_FLAGS)]
    container = {
        "name": constants.PREPARE,
        **{key: node[key] for key in _INHERITED_FIELDS if key in node},
        "args": [*preparation.arguments, *log_flags],
        "env": [*env, *(variable for variable in extra_env if variable["name"] not in reserved)],
        "volumeMounts": [
            *(mount for mount in node["volumeMounts"] if mount["name"] in _DATA),
            {"name": "scratch", "mountPath": SCRATCH_DIR},
            *preparation.mounts,
        ],
    }
    volumes = [*pod["volumes"], {"name": "scratch", "emptyDir": {}}, *preparation.volumes]
    return {
        **template,
        "metadata": {**meta, "annotations": annotations},
        "spec": {**pod, "initContainers": [container], "volumes": volumes},
    }
