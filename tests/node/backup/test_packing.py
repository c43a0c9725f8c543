"""Encryption and compression of files and archives, without a running cluster."""

import errno
import io
import os
import subprocess
import sys
import tracemalloc

import pytest
from raftkv_node.backup.archive import catalogue
from raftkv_node.backup.archive.archiver import Plan, prune
from raftkv_node.backup.archive.cluster_client import ClusterError
from raftkv_node.backup.archive.drill import compare
from raftkv_node.backup.archive.packed_storage import PackedStorage
from raftkv_node.backup.keys import KeyFile, WrongKey
from raftkv_node.backup.packing import AGE_MAGIC, BLOCK_BYTES, Undecodable, pack, unpack
from raftkv_node.backup.storage.locations import open_storage

from tests.support.backup.archive_world import Endpoints, World, settle
from tests.support.backup.keys import key_file, new_key

MODES = pytest.mark.parametrize(("encrypt", "compress"), [(True, False), (False, True), (True, True)])


@pytest.fixture
def keys(tmp_path):
    return key_file(tmp_path / "keys", new_key())


def packed(data, keys, compress=False):
    target = io.BytesIO()
    pack([data], target.write, keys, compress)
    return target.getvalue()


def original(data, keys):
    target = io.BytesIO()
    unpack("file", [data], target.write, keys)
    return target.getvalue()


@MODES
@pytest.mark.parametrize("size", [0, 1, 65536, 3 * BLOCK_BYTES])
def test_an_encrypted_or_compressed_file_round_trips_and_its_damage_is_detected(keys, encrypt, compress, size):
    data = os.urandom(size)
    stored = packed(data, keys if encrypt else None, compress)
    assert original(stored, keys) == data
    for damaged in (stored[:-1], stored[: len(stored) // 2], stored + b"x", stored[:-1] + bytes([stored[-1] ^ 1])):
        with pytest.raises(Undecodable):
            original(damaged, keys)


@pytest.mark.slow
def test_a_damaged_header_is_not_reported_as_a_wrong_key(keys):
    stored = packed(b"data", keys)
    for at in range(len(AGE_MAGIC), len(stored)):
        with pytest.raises(Undecodable):
            original(stored[:at] + bytes([stored[at] ^ 1]) + stored[at + 1 :], keys)


@pytest.mark.parametrize("size", [10, 65536 + 10])
def test_encryption_and_decryption_propagate_a_disk_full_error_from_any_write(keys, size):
    stored = packed(bytes(size), keys)
    for run in (
        lambda write: pack([bytes(size)], write, keys, False),
        lambda write: unpack("f", [stored], write, keys),
    ):
        writes = []
        run(writes.append)
        for allowed in range(len(writes)):
            space = iter(range(allowed))

            def write(_data, space=space):
                if next(space, None) is None:
                    raise OSError(errno.ENOSPC, "No space left on device")

            with pytest.raises(OSError, match="No space"):
                run(write)


@MODES
def test_no_file_is_stored_if_reading_the_input_stream_fails(tmp_path, keys, encrypt, compress):
    class Breaking(io.BytesIO):
        def read(self, size):
            if block := super().read(size):
                return block
            raise ClusterError("the stream broke")

    storage = PackedStorage(open_storage(str(tmp_path / "to")), keys if encrypt else None, compress)
    with pytest.raises(ClusterError):
        storage.put("a.snapshot", Breaking(os.urandom(2 * BLOCK_BYTES)))
    assert not any((tmp_path / "to").iterdir())


def test_decompression_takes_bounded_memory(keys):
    stored, sizes = packed(bytes(64 * BLOCK_BYTES), keys, True), []
    tracemalloc.start()
    unpack("file", [stored], lambda block: sizes.append(len(block)), keys)
    peak = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    assert sum(sizes) == 64 * BLOCK_BYTES
    assert peak < 16 * BLOCK_BYTES


def test_key_file_with_bom_and_crlf_is_read_from_a_pipe_and_errors_never_contain_the_key(tmp_path):
    key, (read_end, write_end) = new_key(), os.pipe()
    os.write(write_end, f"\ufeff# created today\r\n\r\n{key}\r\n".encode())
    os.close(write_end)
    keys = KeyFile(f"/dev/fd/{read_end}")
    assert original(packed(b"data", keys), keys) == b"data"
    os.close(read_end)
    for bad in (KeyFile(key), KeyFile(""), key_file(tmp_path / "cut", key[:-1]), key_file(tmp_path / "empty")):
        with pytest.raises(WrongKey, match="age-keygen") as raised:
            bad.recipients()
        assert key[20:40] not in str(raised.value)


def test_one_archive_stays_restorable_after_enabling_encryption_and_rotating_the_key(tmp_path):
    first, second = new_key(), new_key()
    with World(tmp_path) as world:
        raw, cluster = world.storage, world.cluster()
        cluster.put("plain")
        settle(world.archiver(cluster))
        world.storage = PackedStorage(raw, key_file(tmp_path / "keys", first))
        archiver = world.archiver(cluster)
        for keys in ((first,), (second, first)):
            key_file(tmp_path / "keys", *keys)
            cluster.put("a", value="MARKER-VALUE")
            settle(archiver)
        for revision in range(2, 5):
            assert world.restore(revision) == (revision, cluster.states[revision])
        assert compare(world.storage, catalogue.read(raw), Endpoints(cluster)) == 4

        cluster.put("b")
        key_file(tmp_path / "keys", new_key())
        with pytest.raises(WrongKey):
            archiver.step()
        key_file(tmp_path / "keys", second, first)
        settle(world.archiver(cluster, base_every_seconds=0))
        assert not any(b"MARKER-VALUE" in data for data in raw.files.values())
        prune(raw, Plan(keep_bases=1))  # needs no key
        key_file(tmp_path / "keys", second)
        assert world.restore()[1] == cluster.state


@pytest.mark.parametrize("has_key", [False, True])
def test_wrong_or_missing_key_is_reported_and_leaves_the_archive_unchanged(tmp_path, keys, has_key):
    with World(tmp_path) as world:
        raw, cluster = world.storage, world.cluster()
        world.storage = PackedStorage(raw, keys, True)
        settle(world.archiver(cluster))
        before = dict(raw.files)
        cluster.put("a")
        world.storage = PackedStorage(raw, key_file(tmp_path / "other", new_key()) if has_key else None)
        for attempt in (world.restore, world.archiver(cluster).step):
            with pytest.raises(WrongKey):
                attempt()
        assert raw.files == before


def test_a_chain_is_not_extended_after_the_key_of_its_snapshot_is_removed(tmp_path):
    first, second = new_key(), new_key()
    with World(tmp_path) as world:
        cluster = world.cluster()
        world.storage = PackedStorage(world.storage, key_file(tmp_path / "keys", first))
        archiver = settle(world.archiver(cluster))
        key_file(tmp_path / "keys", second, first)
        cluster.put("a")
        archiver.step()
        key_file(tmp_path / "keys", second)
        with pytest.raises(WrongKey, match="anchor"):
            world.archiver(cluster).step()


def test_restore_uses_an_older_snapshot_if_the_newest_encrypted_snapshot_is_damaged(tmp_path, keys):
    with World(tmp_path) as world:
        raw, cluster = world.storage, world.cluster()
        world.storage = PackedStorage(raw, keys, True)
        settle(world.archiver(cluster))
        cluster.put("a")
        settle(world.archiver(cluster, base_every_seconds=0))
        for name in raw.names(".snapshot")[1:]:
            raw.files[name] = raw.files[name][:-1]
        assert world.restore()[1] == cluster.state


@pytest.mark.slow
def test_a_process_exits_cleanly_while_a_daemon_thread_encrypts(keys):
    program = f"""
import itertools, threading
from raftkv_node.backup.packing import KeyFile, pack
started = threading.Event()
arguments = itertools.repeat(bytes(1000)), lambda _: started.set(), KeyFile({keys.path!r}), False
threading.excepthook = lambda _: None
threading.Thread(target=pack, args=arguments, daemon=True).start()
started.wait()
"""
    assert subprocess.run([sys.executable, "-c", program], timeout=60, check=False).returncode == 0
