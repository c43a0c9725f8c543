"""The endpoints and TLS files of the commands. `test_mistakes.py` shows that all commands share these flags."""

from __future__ import annotations

import argparse
from pathlib import Path

import pytest
from raftkv_node import cli
from raftkv_node.remote import flags
from raftkv_node.remote.client import Access
from raftkv_node.remote.connection import access_from
from raftkv_node.remote.tls_files import TlsFiles

from tests.support.engine.certificates import CertificateAuthority


@pytest.fixture
def files(tmp_path: Path) -> dict[str, Path]:
    authority = CertificateAuthority(tmp_path)
    pair = authority.pair("client")
    authority.pair("other")
    return {"cacert": Path(authority.file), "cert": Path(pair.cert), "key": Path(pair.key)}


def access(endpoints: str, files: dict[str, Path]) -> Access:
    parser = argparse.ArgumentParser()
    flags.add_endpoints(parser)
    flags.add_credentials(parser)
    return access_from(parser.parse_args([f"--endpoints={endpoints}", *(f"--{k}={v}" for k, v in files.items())]))


def test_an_endpoint_without_a_port_uses_2379(files: dict[str, Path]) -> None:
    assert access("a,http://b", {}).endpoints == ("http://a:2379", "http://b:2379")
    assert access("a,https://[::1],c:443", files).endpoints == ("https://a:2379", "https://[::1]:2379", "https://c:443")


@pytest.mark.parametrize("words", ["quota list", "quota", "quota list --endpoints", "snapshot save x --endpoint"])
def test_a_password_in_an_endpoint_is_never_printed(words: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert cli.main([*words.split(), "https://root:s3cr3t@127.0.0.1:1"]) != 0
    printed = "".join(capsys.readouterr())
    assert "password" in printed and "s3cr3t" not in printed


def test_byte_order_marks_are_removed_from_tls_files(files: dict[str, Path]) -> None:
    files["cacert"].write_bytes(files["cacert"].read_bytes() * 2)
    clean = tuple(path.read_bytes() for path in files.values())
    for path in files.values():
        path.write_text(path.read_text().replace("-----BEGIN", "\ufeff-----BEGIN"))
    access("a", files)
    assert TlsFiles(*files.values()).current() == clean


@pytest.mark.parametrize("flag", ["cacert", "cert", "key"])
@pytest.mark.parametrize("mistake", ["empty", "truncated", "UTF-16", "wrong file"])
def test_an_unusable_tls_file_is_named_before_connecting(files: dict[str, Path], flag: str, mistake: str) -> None:
    path = files[flag]
    contents = {
        "empty": b"",
        "truncated": path.read_bytes()[:100],
        "UTF-16": path.read_text().encode("utf-16"),
        "wrong file": path.with_name("other.key").read_bytes(),
    }
    path.write_bytes(contents[mistake])
    with pytest.raises(ValueError, match=f"{path} is (empty|not a PEM file)"):
        access("a", files)
