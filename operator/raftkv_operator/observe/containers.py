"""Containers of a pod, selected by name.

A service mesh or another admission webhook may add containers at any position, and the kubelet sorts their statuses by
name. An index therefore never identifies a container.
"""

from __future__ import annotations

import re
import shlex
import signal
from collections.abc import Mapping
from typing import Any, Final

from raftkv_operator.api import constants
from raftkv_operator.api.types import Object
from raftkv_operator.observe.exit_reports import ExitReport

MEMBER_CONTAINER: Final = "node"
"""Name of the container that runs a member."""
OOM_KILLED: Final = "OOMKilled"
MESSAGE_LIMIT_CHARACTERS: Final = 300
"""Maximum length of a message taken from a container, the scheduler or a kubelet."""

_OWN_EXIT_CODES: Final = frozenset({1, 2, 3, *range(64, 82)})
"""Exit codes of ``raftkv`` itself, which prints the cause as its last line (docs/reference/exit-codes.md)."""
_RUNTIME_FAILURES: Final = ("StartError", "ContainerCannotRun", "ContainerStatusUnknown")
"""Termination reasons whose message comes from the container runtime or the kubelet."""
_SIGNAL_EXIT_BASE: Final = 128
_SIGNAL_NAMES: Final = {member.value: member.name for member in signal.Signals}


def container_spec(pod_spec: Mapping[str, Any], name: str) -> Mapping[str, Any]:
    """Returns the container or init container with this name in a pod spec, or an empty mapping if there is none."""
    containers = (*(pod_spec.get("containers") or ()), *(pod_spec.get("initContainers") or ()))
    return next((container for container in containers if container.get("name") == name), {})


def container_status(pod: Object, name: str) -> Mapping[str, Any]:
    """Returns the status of the named container or init container. It is empty until the kubelet reports it."""
    status = pod.get("status") or {}
    statuses = (*(status.get("containerStatuses") or ()), *(status.get("initContainerStatuses") or ()))
    return next((entry for entry in statuses if entry.get("name") == name), {})


def current_termination(status: Mapping[str, Any]) -> Mapping[str, Any]:
    """Returns the termination that explains why a container is down now, or an empty mapping if there is none.

    The kubelet keeps ``lastState`` for the life of the pod. It is the present cause only during a crash loop: while the
    kubelet backs off, and until the restarted container has passed its startup probe.
    """
    state = status.get("state") or {}
    backing_off = (state.get("waiting") or {}).get("reason") == "CrashLoopBackOff"
    starting = "running" in state and not status.get("started")
    previous = (status.get("lastState") or {}).get("terminated") if backing_off or starting else None
    return state.get("terminated") or previous or {}


def exit_message(
    pod: Object, name: str, terminated: Mapping[str, Any], limit_characters: int = MESSAGE_LIMIT_CHARACTERS
) -> str:
    """Returns why the container with this name terminated, or an empty string if only the exit code is known.

    With ``FallbackToLogsOnError`` the kubelet copies the end of the log into the message of every failure. If the
    process was killed, those lines are unrelated to the cause.
    """
    code, reason = terminated.get("exitCode") or 0, terminated.get("reason") or ""
    if reason == OOM_KILLED:
        limits = (container_spec(pod.get("spec") or {}, name).get("resources") or {}).get("limits") or {}
        if "memory" in limits:
            return f"{OOM_KILLED}: the container ran out of memory, with a limit of {limits['memory']}"
        return f"{OOM_KILLED}: the host ran out of memory, and the container has no memory limit"
    if code in _OWN_EXIT_CODES or reason in _RUNTIME_FAILURES:
        line = last_line(terminated.get("message") or "", limit_characters)
        return _with_host_path(pod, name, line)
    signal_name = _SIGNAL_NAMES.get(code - _SIGNAL_EXIT_BASE)
    return f"the container was killed by {signal_name}" if signal_name else ""


def _with_host_path(pod: Object, name: str, line: str) -> str:
    """Returns the error message ``line``, with the host's directory if it mentions a hostPath mount."""
    pod_spec = pod.get("spec") or {}
    host_paths = {
        volume["name"]: volume["hostPath"]["path"] for volume in pod_spec.get("volumes") or () if "hostPath" in volume
    }
    mounts = container_spec(pod_spec, name).get("volumeMounts") or ()
    mount = next(
        (candidate for candidate in mounts if candidate["name"] in host_paths and candidate["mountPath"] in line), None
    )
    if mount is None:
        return line
    path, user = host_paths[mount["name"]], (pod_spec.get("securityContext") or {}).get("runAsUser")
    note = f". {mount['mountPath']} is the hostPath {path} on host {pod_spec.get('nodeName')}"
    if "Permission denied" not in line or user is None:
        return line + note
    # Only the subdirectory that is named after the cluster's ID belongs to this cluster alone (J21). The member cannot
    # know that, so its own advice is removed.
    cause = line.partition(": change its owner")[0] + note
    if own := re.search(rf"{re.escape(mount['mountPath'])}(/[0-9a-f]{{16}})\b", line):
        return f"{cause}. On that host, run: chown -R {user} {shlex.quote(path + own[1])}"
    meta = pod["metadata"]
    cluster = (meta.get("labels") or {}).get(constants.LABEL_CLUSTER)
    directory = shlex.quote(f"{path}/{meta.get('namespace')}.{cluster}")
    return (
        f"{cause}, which other clusters may use. Create a directory for this cluster on each host, and set it as "
        f"spec.logBuffer.source.hostPath.path: install -d -o {user} {directory}"
    )


def last_line(text: str, limit_characters: int = MESSAGE_LIMIT_CHARACTERS) -> str:
    """Returns the last line that is not blank, truncated to ``limit_characters``."""
    lines = [line.strip() for line in text.splitlines() if line.strip()]
    line = lines[-1] if lines else ""
    # Long host names must not displace the disk's position, by which a recovery chooses its member.
    note = ExitReport.parse(line).position_note[:limit_characters]
    if note in line[:limit_characters]:
        return line[:limit_characters]
    return line[: limit_characters - len(note)] + note
