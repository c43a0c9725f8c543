"""The ID of the host's current boot."""

from __future__ import annotations

from pathlib import Path

BOOT_ID_FILE = Path("/proc/sys/kernel/random/boot_id")


def boot_id() -> str:
    """Returns the boot ID, or "" if the kernel has none or hides it, as some sandboxes do.

    Any other error is raised. A temporary failure must not look like a reboot, which can prove a log buffer lost.
    """
    try:
        return BOOT_ID_FILE.read_text().strip()
    except (FileNotFoundError, PermissionError):
        return ""


def is_same_boot(recorded: str, current: str) -> bool:
    """Returns whether two boot IDs are known to name one boot. An unknown boot counts as a new one."""
    return bool(current) and recorded == current
