"""Descriptor, memory and permission errors name a remedy and are never reported as a damaged or absent log (D10)."""

from __future__ import annotations

import errno
import os
import resource
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest
from raftkv_node.adr import os_errors, segments
from raftkv_node.adr.commands import verify
from raftkv_node.adr.device_reads import read_device
from raftkv_node.adr.errors import EXIT_CORRUPT, Refused, Unusable

from tests.support.adr.harness import Machine, Member, append_durably, contents, entries

BUDGET = 24
"""More descriptors than opening a log needs at any time."""


@contextmanager
def descriptor_limit(left: int) -> Iterator[None]:
    """Allows this process to open only `left` more files."""
    before = resource.getrlimit(resource.RLIMIT_NOFILE)
    highest = max(int(path.name) for path in Path("/proc/self/fd").iterdir())
    held = [os.open(os.devnull, os.O_RDONLY)]
    while held[-1] <= highest:  # the lowest free number is taken first
        held.append(os.open(os.devnull, os.O_RDONLY))
    resource.setrlimit(resource.RLIMIT_NOFILE, (held[-1] + 1 + left, before[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, before)
        for fd in held:
            os.close(fd)


def test_file_descriptor_exhaustion_is_not_reported_as_data_loss(either: Member) -> None:
    """Exhausts the descriptors at each step of opening the log."""
    log, _ = either.open()
    append_durably(log, entries(1, 1, 3))
    log.close(clean=False)
    said = set()
    for left in range(BUDGET):
        with descriptor_limit(left):
            try:
                log, recovered = either.open()
            except Unusable as error:
                said.add(str(error).partition(":")[0])
                assert "Too many open files" in str(error) and "ulimit -n" in str(error)
                continue
        assert recovered.last_index == 3
        log.close(clean=False)
    assert len(said) > 2, f"it was tried at several files: {said}"
    assert recovered.last_index == 3, "the log opens with enough descriptors"


@pytest.mark.parametrize(
    "number", [errno.ENOMEM, errno.EACCES, errno.EPERM, errno.EROFS, errno.ENFILE, errno.ESTALE, errno.ETIMEDOUT]
)
def test_segment_access_error_is_not_reported_as_corruption(
    either: Member, monkeypatch: pytest.MonkeyPatch, number: int
) -> None:
    log, _ = either.open()
    append_durably(log, entries(1, 1, 3))
    log.close()
    before = contents(either.folder)
    read = Path.open

    def refused(path: Path, *arguments: Any, **options: Any) -> Any:
        if path.suffix == ".seg":
            raise OSError(number, os.strerror(number))
        return read(path, *arguments, **options)

    monkeypatch.setattr(segments.Path, "open", refused)
    with pytest.raises(Unusable, match=f"{either.segments()[0].name}: {os.strerror(number)}"):
        either.open()
    number = errno.EIO
    with pytest.raises(Refused, match="is damaged") as caught:
        either.open()
    assert caught.value.exit_code == EXIT_CORRUPT, "a read error is corruption (D2)"
    monkeypatch.undo()
    assert contents(either.folder) == before


def test_permission_error_on_the_previous_log_buffer_directory_is_not_reported_as_data_loss(
    member: Member, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The member crashes and restarts with another --adr-path. The previous directory holds the tail of its log."""
    log, _ = member.open()
    append_durably(log, entries(1, 1, 3))
    log.close(clean=False)
    former = member.pmem
    member.place = "pmem-2"

    def denied(_machine: Machine, folder: Path) -> Any:
        raise PermissionError(errno.EACCES, "Permission denied", str(folder))

    with monkeypatch.context() as patched:
        patched.setattr(Machine, "whereabouts", denied)
        with pytest.raises(Unusable, match=f"{former}: Permission denied"):
            member.open()
    log, recovered = member.open()
    assert recovered.last_index == 3
    log.close()


def test_permission_error_names_the_inaccessible_path_with_its_owner_and_mode(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The blocking path is the file or an inaccessible parent directory."""
    closed = tmp_path / "closed"
    closed.mkdir(mode=0o500)
    monkeypatch.setattr(os_errors, "has_access", lambda path: path != closed)
    error = PermissionError(errno.EACCES, "Permission denied", str(closed / "new.tmp"))
    said = os_errors.describe_error(error)
    assert said.startswith(
        f"cannot use {closed}: Permission denied; it belongs to {os.getuid()}:{os.getgid()} with mode 0500"
    )
    assert f"runs as {os.geteuid()}:{os.getegid()}" in said
    monkeypatch.setattr(os_errors, "has_access", lambda path: True)
    assert "lsattr" in os_errors.describe_error(error), "owner and mode are not the cause"


def test_log_verification_reports_file_descriptor_exhaustion(member: Member) -> None:
    log, _ = member.open()
    append_durably(log, entries(1, 1, 3))
    log.close(clean=False)
    said: list[str] = []
    with descriptor_limit(1):
        assert verify(member.data, output=said.append, environment=member.machine) == 70
    assert "Too many open files" in said[0]


@pytest.mark.parametrize("call", ["open", "preadv"])
def test_device_read_uses_the_page_cache_if_direct_io_is_unsupported(tmp_path: Path, call: str) -> None:
    (tmp_path / "file").write_bytes(b"abcdef")
    with (tmp_path / "file").open("rb") as file, patch.object(os, call, side_effect=OSError(errno.EINVAL, "injected")):
        assert read_device(file.fileno(), 3, 1) == b"bcd"


def test_d24_device_read_error_is_not_hidden_by_the_page_cache(tmp_path: Path) -> None:
    with (
        (tmp_path / "file").open("w+b") as file,
        patch.object(os, "O_DIRECT", 0),  # The test's file system may not support it.
        patch.object(os, "preadv", side_effect=OSError(errno.EIO, "injected")),
        pytest.raises(OSError, match="injected"),
    ):
        read_device(file.fileno(), 1, 0)
