"""The S3 client against a strict store on loopback: checksums, part sizes, the trust store and rotated keys."""

from __future__ import annotations

import base64
import hashlib
import io
import ssl
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest
from raftkv_node.backup.archive import catalogue
from raftkv_node.backup.delete import delete_main
from raftkv_node.backup.storage import s3
from raftkv_node.backup.storage.locations import open_storage, upload
from raftkv_node.backup.storage.storage import Denied, StorageError

from tests.support.engine.certificates import CertificateAuthority


class StrictStore(BaseHTTPRequestHandler):
    """Accepts uploads, but rejects AWS's additional checksums with the error that Google Cloud Storage returns."""

    protocol_version = "HTTP/1.1"

    def do_PUT(self):
        if self._uses_additional_checksums():
            return
        body = self.rfile.read(int(self.headers["Content-Length"]))
        intact = self.headers["Content-MD5"] == base64.b64encode(hashlib.md5(body).digest()).decode()
        self.server.uploads.append((self.headers["Authorization"].partition("Credential=")[2].split("/")[0], len(body)))
        self._answer(*((200, "") if intact else (400, "<Error><Code>BadDigest</Code></Error>")))

    def do_POST(self):
        if not self._uses_additional_checksums():
            self.rfile.read(int(self.headers["Content-Length"]))
            self._answer(200, "<Result><UploadId>1</UploadId></Result>")

    def do_HEAD(self):
        self._answer(self.server.missing_status, "")

    def do_DELETE(self):
        code = "NoSuchKey" if self.server.missing_status == 404 else "AccessDenied"
        self._answer(self.server.missing_status, f"<Error><Code>{code}</Code></Error>")

    def do_GET(self):
        if "list-type=2" in self.path and self.server.listed is not None:
            self._answer(200, f"<ListBucketResult><Name>bucket</Name>{self.server.listed}</ListBucketResult>")
        else:
            self._answer(403, "<Error><Code>AccessDenied</Code></Error>")

    def _uses_additional_checksums(self):
        used = any("checksum" in name.lower() or name.lower() == "x-amz-trailer" for name in self.headers)
        if used:
            self.close_connection = True
            while self.rfile.readline() not in (b"0\r\n", b""):  # The body is chunked.
                pass
            self._answer(403, "<Error><Code>SignatureDoesNotMatch</Code></Error>")
        return used

    def _answer(self, status, text):
        self.send_response(status)
        self.send_header("ETag", '"1"')
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text.encode())

    def log_message(self, *_arguments):
        pass


@pytest.fixture
def store(tmp_path, monkeypatch):
    """A store whose CA is in the system's trust store."""
    authority = CertificateAuthority(tmp_path)
    pair = authority.pair("store")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(pair.cert, pair.key)
    monkeypatch.setenv("SSL_CERT_FILE", authority.file)
    monkeypatch.delenv("REQUESTS_CA_BUNDLE", raising=False)
    monkeypatch.setattr(s3, "_ATTEMPTS", 1)
    with ThreadingHTTPServer(("127.0.0.1", 0), StrictStore) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        server.uploads, server.missing_status, server.listed = [], 404, ""
        server.place = f"s3://bucket/file?endpoint=https://127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        yield server
        server.shutdown()


@pytest.mark.slow
def test_uploads_default_to_content_md5_as_the_only_checksum_and_to_the_system_ca_bundle(store):
    storage = open_storage(store.place)
    storage.put_bytes("small", b"data")
    storage.put_bytes("large", bytes(9 << 20))
    assert sorted(size for _, size in store.uploads) == [4, 1 << 20, 8 << 20]


@pytest.mark.parametrize("status", [404, 403], ids=["Google Cloud Storage", "older Ceph"])
def test_a_missing_object_fails_neither_a_deletion_nor_the_first_start_of_an_archive(store, status):
    store.missing_status = status
    assert delete_main([store.place.replace("/file?", "/file.db?")]) == 0
    catalogue.claim(open_storage(store.place), 7)
    assert len(store.uploads) == 1


_LISTED = "<Contents><Key>file/archive.json</Key><Size>1</Size><LastModified>2027-01-01</LastModified></Contents>"


@pytest.mark.parametrize("listed", [None, _LISTED], ids=["listing denied", "listed"])
def test_a_denied_object_counts_as_missing_only_if_a_listing_lacks_it(store, listed):
    store.missing_status, store.listed = 403, listed
    with pytest.raises(Denied):
        catalogue.claim(open_storage(store.place), 7)
    with pytest.raises(Denied):
        open_storage(store.place).delete("archive.json")
    assert not store.uploads


def test_a_denied_listing_of_unfinished_uploads_is_no_error(store):
    assert open_storage(store.place).clear(0) is None


@pytest.mark.slow
def test_error_names_the_checksum_setting_if_the_s3_server_rejects_the_configured_checksums(store, monkeypatch):
    monkeypatch.setenv("AWS_REQUEST_CHECKSUM_CALCULATION", "when_supported")
    with pytest.raises(StorageError, match="AWS_REQUEST_CHECKSUM_CALCULATION"):
        open_storage(store.place).put_bytes("small", b"data")


@pytest.mark.slow
def test_a_configured_ca_file_overrides_the_system_cas_and_is_reloaded_when_it_changes(store, tmp_path):
    other = CertificateAuthority(tmp_path, "other")
    storage = open_storage(f"{store.place}&ca={other.file}")
    with pytest.raises(StorageError, match="certificate is not trusted"):
        storage.put_bytes("a", b"")
    Path(other.file).write_bytes((tmp_path / "ca.crt").read_bytes())
    storage.put_bytes("a", b"")


@pytest.mark.parametrize("size_bytes", [0, 78 << 30, 1 << 40, 4 << 40])
def test_multipart_upload_fits_in_10000_parts_if_the_file_is_20_percent_larger_than_estimated(size_bytes):
    assert 5 << 20 <= s3.part_bytes(size_bytes) <= 5 << 30
    assert 10_000 * s3.part_bytes(size_bytes) >= 1.2 * size_bytes


@pytest.mark.slow
def test_the_part_size_follows_the_size_of_the_file(store, tmp_path, monkeypatch):
    monkeypatch.setattr(s3, "_PLANNED_PARTS", 2)
    (tmp_path / "file").write_bytes(bytes(20 << 20))
    upload(tmp_path / "file", store.place)
    open_storage(store.place).put("stream", io.BytesIO(bytes(20 << 20)), expected_bytes=24 << 20)
    assert sorted(size >> 20 for _, size in store.uploads) == [8, 10, 10, 12]


@pytest.mark.slow
def test_credentials_directory_overrides_environment_variables_and_is_reloaded_after_rotation(
    store, tmp_path, monkeypatch
):
    monkeypatch.setenv("RAFTKV_S3_CREDENTIALS_DIR", str(tmp_path))
    storage = open_storage(store.place)
    storage.put_bytes("a", b"")
    (tmp_path / "AWS_ACCESS_KEY_ID").write_text("first\n")
    with pytest.raises(StorageError, match="AWS_SECRET_ACCESS_KEY is missing or empty"):
        storage.put_bytes("a", b"")
    (tmp_path / "AWS_SECRET_ACCESS_KEY").write_text("secret\n")
    storage.put_bytes("a", b"")
    (tmp_path / "AWS_ACCESS_KEY_ID").write_text("rotated\n")
    storage.put_bytes("a", b"")
    assert [key for key, _ in store.uploads] == ["tests-only", "first", "rotated"]


@pytest.mark.slow
def test_rotated_keys_in_the_shared_credentials_file_are_used(store, tmp_path, monkeypatch):
    monkeypatch.delenv("AWS_ACCESS_KEY_ID")
    monkeypatch.delenv("AWS_SECRET_ACCESS_KEY")
    monkeypatch.setenv("AWS_SHARED_CREDENTIALS_FILE", str(tmp_path / "credentials"))
    text = "[default]\naws_access_key_id = {}\naws_secret_access_key = secret\n"
    (tmp_path / "credentials").write_text(text.format("first"))
    storage = open_storage(store.place)
    storage.put_bytes("a", b"")
    (tmp_path / "credentials").write_text(text.format("rotated"))
    storage.put_bytes("a", b"")
    assert [key for key, _ in store.uploads] == ["first", "rotated"]
