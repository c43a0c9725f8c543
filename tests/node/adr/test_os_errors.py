"""Descriptors, memory, permissions: the log says what to repair, and is never damaged or absent for it (D10)."""

from __future__ import annotations

import errno
import os
import resource
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from raftkv_node.adr import EXIT_CORRUPT, Refused, Unusable, os_errors, segments
from raftkv_node.adr.commands import verify

from tests.support.adr.harness import Machine, Member, contents, durably, entries

BUDGET = 24
"""More descriptors than an opening holds at any moment."""


@contextmanager
def descriptors(left: int) -> Iterator[None]:
    """This process may open so many files more."""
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
    """Wherever in an opening they run out."""
    log, _ = either.open()
    durably(log, entries(1, 1, 3))
    log.close(clean=False)
    said = set()
    for left in range(BUDGET):
        with descriptors(left):
            try:
                log, recovered = either.open()
            except Unusable as error:
                said.add(str(error).partition(":")[0])
                assert "Too many open files" in str(error) and "ulimit -n" in str(error)
                continue
        assert recovered.last_index == 3
        log.close(clean=False)
    assert len(said) > 2, f"it was tried at several files: {said}"
    assert recovered.last_index == 3, "with enough of them it opens"


@pytest.mark.parametrize(
    "number", [errno.ENOMEM, errno.EACCES, errno.EPERM, errno.EROFS, errno.ENFILE, errno.ESTALE, errno.ETIMEDOUT]
)
def test_segment_access_error_is_not_reported_as_corruption(
    either: Member, monkeypatch: pytest.MonkeyPatch, number: int
) -> None:
    log, _ = either.open()
    durably(log, entries(1, 1, 3))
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


def test_inaccessible_previous_log_buffer_is_not_reported_as_absent(
    member: Member, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It was crashed in one folder, and is started with another: its log's tail is in the first one."""
    log, _ = member.open()
    durably(log, entries(1, 1, 3))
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


def test_permission_error_names_the_blocking_path_owner_and_mode(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The file, or the folder around it that may not be searched, and whose it is."""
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
    assert "lsattr" in os_errors.describe_error(error), "owner and mode are not it"


def test_verify_reports_file_descriptor_exhaustion(member: Member) -> None:
    log, _ = member.open()
    durably(log, entries(1, 1, 3))
    log.close(clean=False)
    said: list[str] = []
    with descriptors(1):
        assert verify(member.data, output=said.append, environment=member.machine) == 70
    assert "Too many open files" in said[0]
