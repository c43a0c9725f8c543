"""Password and token files."""

import codecs

import pytest
from raftkv_node.server.services.admin import TokenFile
from raftkv_node.util.secret_files import MAX_BYTES, read_password, read_token, read_token_bytes


@pytest.mark.parametrize("line_break", ["", "\n", "\r\n", "\r\n\r\n"])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_bom_and_line_breaks_are_not_part_of_the_secret(tmp_path, encoding, line_break):
    path = tmp_path / "secret"
    path.write_bytes(f" sésame {line_break}".encode(encoding))
    assert read_password(path) == " sésame "
    assert read_token(path) == "sésame"
    assert read_token_bytes(path) == "sésame".encode()


@pytest.mark.parametrize(
    ("content", "message"),
    [(b"\xe9t\xe9", "save it as UTF-8"), (codecs.BOM_UTF16_LE + b"a", "UTF-8"), (b"a" * (MAX_BYTES + 1), "1 MiB")],
    ids=["latin-1", "truncated UTF-16", "too large"],
)
def test_an_unusable_file_is_an_os_error_that_names_the_file(tmp_path, content, message):
    path = tmp_path / "secret"
    path.write_bytes(content)
    with pytest.raises(OSError, match=message) as raised:
        read_password(path)
    assert raised.value.filename == str(path)


def test_a_member_accepts_the_admin_token_from_a_file_saved_on_windows(tmp_path):
    path = tmp_path / "token"
    path.write_bytes(codecs.BOM_UTF8 + b"secret\r\n")
    assert TokenFile(path).has(b"Bearer secret")
    path = tmp_path / "empty"
    path.write_bytes(codecs.BOM_UTF8 + b"\r\n")
    assert not TokenFile(path).has(b"Bearer ")
