"""The administrative commands for a member's log: `raftkv adr inspect`, `verify` and `drain`.

`inspect` and `verify` are read-only. `verify` and `drain` take the log's locks and read it with the same code as
`Log.open`, so they fail with the same message and exit code as a member's start would. Each command takes a function
`output` that prints a line, and returns an exit code.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from raftkv_node._engine import LogCorrupt, log_scan
from raftkv_node.adr import os_errors
from raftkv_node.adr.environment import Environment, Medium
from raftkv_node.adr.errors import (
    EXIT_CORRUPT,
    EXIT_PROVEN_LOST,
    EXIT_UNUSABLE,
    LogError,
    Refusal,
    Refused,
    check_record_format,
)
from raftkv_node.adr.feature_level import read_feature_level
from raftkv_node.adr.level import Level
from raftkv_node.adr.loss import noted_loss
from raftkv_node.adr.manifest import Manifest, ManifestInvalid, Mode, State, read_manifest
from raftkv_node.adr.options import SEGMENT_DIRECTORY, Identity, LogOptions
from raftkv_node.adr.ring_file import DATA_OFFSET_BYTES, RingFile, RingHeader, read_headers, ring_directory, ring_files
from raftkv_node.adr.segments import SEGMENT_HEADER_BYTES, decode_header, has_segments
from raftkv_node.adr.startup import ExaminedLog, examine

Print = Callable[[str], object]
_SECRET = "secret"


# --- inspect ---


def inspect(
    data_dir: Path,
    adr_path: Path | None = None,
    output: Print = print,
    drain_dir: Path | None = None,
    *,
    as_json: bool = False,
) -> int:
    """Prints the manifest, the log buffers and the segments, and returns the exit code.

    It takes no lock, so the values can change during the call if the member is running.
    """
    try:
        found = _inspect(data_dir, adr_path, drain_dir)
    except LogError as error:
        output(str(error))
        return error.exit_code
    except ManifestInvalid as error:
        output(f"manifest: damaged: {error}")
        return EXIT_CORRUPT
    except OSError as error:
        output(os_errors.describe_error(os_errors.with_path(data_dir, error)))
        return EXIT_UNUSABLE
    if as_json:
        output(json.dumps(found, indent=2))
        return 0
    _print_inspection(found, output)
    return 0


def _inspect(data_dir: Path, adr_path: Path | None, drain_dir: Path | None) -> dict[str, Any]:
    if not data_dir.is_dir():
        raise NotADirectoryError(20, "no such directory", str(data_dir))
    level = read_feature_level(data_dir)
    manifest = read_manifest(data_dir)
    document: dict[str, Any] = {"feature_level": level, "manifest": None, "rings": [], "segments": []}
    if manifest is not None:
        # The secret prevents a client's value from being mistaken for a record, so it must never be printed.
        document["manifest"] = {name: getattr(manifest, name) for name in Manifest.__slots__ if name != _SECRET}
        document["rings"] = [
            _ring(path, manifest)
            for directory in _ring_directories(manifest, adr_path)
            for path in ring_files(directory)
        ]
    segment_directory = drain_dir if drain_dir is not None else data_dir / SEGMENT_DIRECTORY
    document["segments"] = [_segment(path) for path in sorted(segment_directory.glob("*.seg"))]
    return document


def _ring_directories(manifest: Manifest, adr_path: Path | None) -> list[Path]:
    """Returns the member's log buffer directories under the given, the recorded and the former paths."""
    places = [*([str(adr_path)] if adr_path is not None else []), manifest.adr_path]
    places += [path for path, _ in manifest.old_places]
    cluster = int(manifest.cluster_id, 16)
    return list(dict.fromkeys(ring_directory(Path(path), cluster, manifest.number) for path in places if path))


def _ring(path: Path, manifest: Manifest) -> dict[str, Any]:
    copies = read_headers(path)
    ring: dict[str, Any] = {
        "path": str(path),
        "file_size_bytes": path.stat().st_size,
        "headers": [_header(header) for header in copies],
        "is": "not a log buffer (no valid header)",
    }
    if not copies:
        return ring
    header = copies[0]
    if (f"{header.cluster_id:016x}", f"{header.member_id:016x}") != (manifest.cluster_id, manifest.member_id):
        ring["is"] = f"belongs to member {header.member_id:016x} of cluster {header.cluster_id:016x}"
    elif (header.generation, header.uuid.hex()) == (manifest.generation, manifest.ring_uuid):
        ring["is"] = "current"
        ring |= _contents(RingFile(path, header, ring["file_size_bytes"]), manifest)
    else:
        ring["is"] = (
            "older" if header.generation < manifest.generation else "newer than the disk, or from a different history"
        )
    return ring


def _header(header: RingHeader) -> dict[str, Any]:
    return {
        "sequence": header.sequence,
        "generation": header.generation,
        "size_bytes": header.size_bytes,
        "start_lsn": header.start_lsn,
        "reclaimed_lsn": header.reclaimed_lsn,
        "unsafe_shutdowns": header.unsafe_shutdowns,
        "clean": header.clean,
        "level": header.level,
        "host": header.host,
        "boot_id": header.boot_id,
        "file_system": header.file_system,
    }


def _contents(ring: RingFile, manifest: Manifest) -> dict[str, Any]:
    """Returns statistics about the log buffer's undrained records, and any damage that was found."""
    damage = ring.damage(manifest.ring_size_bytes)
    if damage is not None:
        return {"damage": damage}
    end, records, reason, torn = ring.load().scan(manifest.drained_lsn, manifest.generation, manifest.seed)
    check_record_format(ring.path, reason)
    data_bytes = ring.header.size_bytes - DATA_OFFSET_BYTES
    return {
        "end_lsn": end,
        "undrained_records": records,
        "undrained_bytes": end - manifest.drained_lsn,
        "fill": round((end - ring.header.reclaimed_lsn) / data_bytes, 4),
        "torn_tail_bytes": torn,
        "damage": reason,
    }


def _segment(path: Path) -> dict[str, Any]:
    data = path.read_bytes()
    header = decode_header(data, path)
    segment: dict[str, Any] = {"file": path.name, "size_bytes": len(data), "valid": header is not None}
    if header is not None:
        _, generation, start = header
        end, _, reason, _ = log_scan(data[SEGMENT_HEADER_BYTES:], start, generation.number, generation.seed)
        check_record_format(path, reason)
        segment |= {"generation": generation.number, "start_lsn": start, "end_lsn": end}
    return segment


def _print_inspection(found: Mapping[str, Any], output: Print) -> None:
    manifest = found["manifest"]
    if found["feature_level"]:
        output(f"feature level: {found['feature_level']}")
    if manifest is None:
        output("manifest: none")
    for name, value in (manifest or {}).items():
        output(f"manifest {name}: {value}")
    for ring in found["rings"]:
        output(f"log buffer {ring['path']}: {ring['is']}, {ring['file_size_bytes']} bytes")
        for header in ring["headers"]:
            output("  header " + ", ".join(f"{name} {value}" for name, value in header.items()))
        if "end_lsn" in ring:
            output(
                f"  {ring['undrained_records']} records ({ring['undrained_bytes']} bytes) up to LSN {ring['end_lsn']} "
                f"are not known to be on disk; {ring['fill']:.1%} full"
            )
            if ring["torn_tail_bytes"]:
                output(f"  followed by {ring['torn_tail_bytes']} bytes of a torn batch that was never acknowledged")
        if ring.get("damage"):
            output(f"  damaged: {ring['damage']}")
    for segment in found["segments"]:
        if not segment["valid"]:
            output(f"segment {segment['file']}: {segment['size_bytes']} bytes, no valid header")
        else:
            output(
                f"segment {segment['file']}: {segment['size_bytes']} bytes, generation {segment['generation']}, LSN "
                f"{segment['start_lsn']} to {segment['end_lsn']}"
            )


# --- verify and drain ---


def verify(
    data_dir: Path,
    adr_path: Path | None = None,
    output: Print = print,
    drain_dir: Path | None = None,
    environment: Environment | None = None,
    *,
    as_json: bool = False,
) -> int:
    """Reads every record of a stopped member's log, and returns the exit code.

    It prints the state that a start would recover, or the first damage, or the reason why a start would be refused.
    """
    found = _examine(data_dir, adr_path, output, drain_dir, environment, drain_to_disk=False)
    if not isinstance(found, ExaminedLog):
        return found
    lost = _loss_message(data_dir, found.manifest)
    _print_summary(found, output, as_json, lost)
    return EXIT_PROVEN_LOST if lost else 0


def _loss_message(data_dir: Path, manifest: Manifest | None) -> str:
    """Returns the refusal message if the member has recorded a data loss, and an empty string otherwise."""
    reason = noted_loss(data_dir, int(manifest.member_id, 16)) if manifest is not None else None
    return (
        f"refused ({Refusal.PROVEN_LOST}): the member has recorded a permanent data loss ({reason})" if reason else ""
    )


def drain(
    data_dir: Path,
    adr_path: Path | None = None,
    output: Print = print,
    drain_dir: Path | None = None,
    environment: Environment | None = None,
    *,
    as_json: bool = False,
) -> int:
    """Copies a stopped member's undrained records to disk, marks its log clean, and returns the exit code.

    The member then no longer needs its log buffer, and can be moved. The buffer's records are zeroed. Nothing is
    changed if the entire log is already on disk.
    """
    found = _examine(data_dir, adr_path, output, drain_dir, environment, drain_to_disk=True)
    if not isinstance(found, ExaminedLog):
        return found
    assert found.manifest is not None
    if not as_json:
        if found.manifest.state == State.DIRTY:
            output(f"drained: {found.replayed} records ({found.ring_bytes} bytes) were copied; the log is marked clean")
        else:
            output(f"nothing to do: all of the log is on disk (the manifest is {found.manifest.state})")
    _print_summary(found, output, as_json, "", drained=True)
    return 0


def _examine(
    data_dir: Path,
    adr_path: Path | None,
    output: Print,
    drain_dir: Path | None,
    environment: Environment | None,
    *,
    drain_to_disk: bool,
) -> ExaminedLog | int:
    """Returns the state that a start would find in the log. On error, prints the reason and returns the exit code."""
    try:
        read_feature_level(data_dir)
        manifest = read_manifest(data_dir) if data_dir.is_dir() else None
        if manifest is None:
            return _no_log(data_dir, drain_dir, output)
        lost = _loss_message(data_dir, manifest)
        if lost and drain_to_disk:
            output(lost)
            return EXIT_PROVEN_LOST
        return examine(_options(data_dir, adr_path, drain_dir, environment, manifest), drain_to_disk=drain_to_disk)
    except ManifestInvalid as error:
        output(f"damaged: the manifest: {error}")
        return EXIT_CORRUPT
    except Refused as error:
        kind = "damaged" if error.exit_code == EXIT_CORRUPT else f"refused ({error.kind}, row {error.row})"
        output(f"{kind}: {error}")
        return error.exit_code
    except LogError as error:
        output(str(error))
        return error.exit_code
    except LogCorrupt as error:
        output(f"damaged: {error}")
        return EXIT_CORRUPT
    except OSError as error:
        output(os_errors.describe_error(os_errors.with_path(data_dir, error)))
        return EXIT_UNUSABLE


def _no_log(data_dir: Path, drain_dir: Path | None, output: Print) -> int:
    if not data_dir.is_dir():
        output(f"the data directory {data_dir} does not exist")
        return EXIT_UNUSABLE
    directory = drain_dir if drain_dir is not None else data_dir / SEGMENT_DIRECTORY
    if has_segments(directory):
        output(f"damaged: there are segments in {directory}, but no manifest")
        return EXIT_CORRUPT
    output(f"there is no log in {data_dir}")
    return EXIT_UNUSABLE


def _options(
    data_dir: Path, adr_path: Path | None, drain_dir: Path | None, environment: Environment | None, manifest: Manifest
) -> LogOptions:
    """Returns log options for the member named in the manifest. `adr_path` overrides the recorded buffer directory."""
    identity = Identity(
        int(manifest.cluster_id, 16),
        int(manifest.member_id, 16),
        manifest.number,
        bytes.fromhex(manifest.disk_uuid),
        manifest.namespace,
        manifest.cluster_name,
    )
    ring = adr_path if adr_path is not None else Path(manifest.adr_path)
    # A log that is entirely on disk can be read on any host, without its log buffer.
    needs_ring = manifest.mode == Mode.RING and (manifest.state == State.DIRTY or ring.is_dir())
    return LogOptions(
        data_dir=data_dir,
        identity=identity,
        adr_path=ring if needs_ring else None,
        adr_medium=Medium.LOCAL_DISK if manifest.local_disk else None,
        drain_dir=drain_dir,
        minimum_durability=Level.PROCESS,
        environment=environment if environment is not None else Environment(),
    )


def _print_summary(found: ExaminedLog, output: Print, as_json: bool, lost: str, drained: bool = False) -> None:
    index = found.index
    term, vote, commit = index.hard_state
    last_index, last_term = index.last
    if as_json:
        document = {
            "row": found.verdict.row,
            "end_lsn": found.end_lsn,
            "first_index": index.first_index,
            "last_index": last_index,
            "last_term": last_term,
            "term": term,
            "vote": f"{vote:016x}",
            "commit": commit,
            "segments": found.segments.count(),
            "segment_bytes": found.segments.total_bytes(),
            "ring_records": found.replayed,
            "ring_bytes": found.ring_bytes,
            "torn_tail_bytes": found.torn_tail_bytes,
            "refused": lost,
        }
        output(json.dumps(document, indent=2))
        return
    output(f"intact up to LSN {found.end_lsn}: entries {index.first_index} to {last_index} (term {last_term})")
    output(f"hard state: term {term}, vote {vote:016x}, commit {commit}")
    if drained:
        return
    output(
        f"{found.segments.count()} segments with {found.segments.total_bytes()} bytes; {found.replayed} records "
        f"({found.ring_bytes} bytes) in the log buffer only; {found.torn_tail_bytes} bytes of a torn batch dropped"
    )
    output(
        lost or f"the member can start: row {found.verdict.row} of the decision table applies ({found.verdict.action})"
    )
