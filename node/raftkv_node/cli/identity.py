"""``raftkv identity``: reports which member a data directory belongs to, without writing to it.

The operator runs this command on claims that record no identity (M3), and parses its JSON document.
"""

from __future__ import annotations

import contextlib
import json
from collections.abc import Sequence
from pathlib import Path

from raftkv_node.adr.errors import Newer, Refused
from raftkv_node.adr.feature_level import read_feature_level
from raftkv_node.adr.manifest import ManifestInvalid, Mode, State, read_manifest
from raftkv_node.cli.parsers import identity_parser
from raftkv_node.config.errors import EXIT_USAGE
from raftkv_node.releases import FIRST_RELEASE
from raftkv_node.server.datadir.identity import FILE_NAME, Identity, IdentityError
from raftkv_node.util.usage import print_error

EXIT_FAILED = 1
_NO_DATA = frozenset({"lost+found", FILE_NAME, f"{FILE_NAME}.tmp"})
"""The entries of a data directory whose node has never had an identity."""


def main(arguments: Sequence[str]) -> int:
    """Runs the command and returns its exit code."""
    try:
        args = identity_parser().parse_args(arguments)
    except SystemExit as end:
        return EXIT_USAGE if end.code else 0
    try:
        report = _describe(args.data_dir)
        if args.result_file is not None:
            args.result_file.write_text(json.dumps(report))
    except (OSError, IdentityError, Newer) as error:
        print_error(f"raftkv identity: {error}")
        return EXIT_FAILED
    print(json.dumps(report) if args.json else "\n".join(f"{key:16}{value}" for key, value in report.items()))
    return 0


def _describe(data_dir: Path) -> dict[str, str | int]:
    entries = {entry.name for entry in data_dir.iterdir()}
    identity = Identity.decode((data_dir / FILE_NAME).read_bytes()) if FILE_NAME in entries else None
    if identity is None or not identity.issued:
        if others := sorted(entries - _NO_DATA):
            raise IdentityError(f"{data_dir} contains {', '.join(map(repr, others[:3]))}, but no member's identity")
        return {"state": "empty"}
    if identity.retired:
        raise IdentityError(f"{data_dir} belongs to the removed member {identity.name}, and was partly wiped")
    report: dict[str, str | int] = {
        "state": "member",
        "name": identity.name,
        "number": identity.number,
        "cluster_id": f"{identity.cluster_id:016x}",
        "member_id": f"{identity.member_id:016x}",
        "disk_uuid": identity.disk_uuid.hex(),
    }
    if identity.forced_from:
        report["recovered_from"] = f"{identity.forced_from:016x}"
    # Damage to the other files does not change whose disk this is. The member reports it when it starts.
    with contextlib.suppress(ManifestInvalid):
        if (manifest := read_manifest(data_dir)) is not None:
            report |= {"namespace": manifest.namespace, "cluster_name": manifest.cluster_name}
            if manifest.mode == Mode.RING:
                buffer = "undrained" if manifest.state == State.DIRTY else "drained"
                report |= {"log_buffer": buffer, "host": manifest.host}
    with contextlib.suppress(Refused):
        report["oldest_release"] = FIRST_RELEASE[read_feature_level(data_dir)]
    return report
