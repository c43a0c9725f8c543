"""Records a proven data loss next to the log. A member that lost acknowledged data must never rejoin (M15).

The evidence of the loss may be gone at the next start, and the member would then vote again. Examples are a leader's
match index, a host's reboot and the platform's unsafe shutdown count. A loss is therefore recorded durably as soon as
it is detected, and every later start is refused. The record contains the member ID, so it does not apply to a disk that
continues under new IDs (`--force-new-cluster`).

The record is a separate file, because release 0.1.0 treats a manifest with an extra field as damaged.
"""

from __future__ import annotations

from pathlib import Path

from raftkv_node.adr.files import Files, check_format, read_document, write_document

LOSS_FILE = "proven-lost.json"
LOSS_FORMAT = 1


def note_loss(files: Files, data_dir: Path, member_id: int, reason: str) -> None:
    """Durably records that the member has lost data, and why. Raises OSError if the file cannot be written."""
    write_document(
        files, data_dir / LOSS_FILE, {"format": LOSS_FORMAT, "member_id": f"{member_id:016x}", "reason": reason}
    )


def noted_loss(data_dir: Path, member_id: int) -> str | None:
    """Returns the recorded reason for this member's data loss, or None if no loss is recorded for it.

    A damaged record counts as a loss. Raises OSError if the file cannot be opened, and `Newer` if a newer release wrote
    it.
    """
    path = data_dir / LOSS_FILE
    try:
        document = read_document(path)
        if document is None:
            return None
        check_format(path, document, LOSS_FORMAT)
        if document["member_id"] != f"{member_id:016x}":
            return None
        return str(document["reason"])
    except (ValueError, KeyError):
        return "the file that records the loss is damaged"
