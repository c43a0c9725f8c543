"""Rules for the source that no linter checks: layering, unsafe code, compiled modules and test imports."""

from __future__ import annotations

import ast
import re
from pathlib import Path

import pytest

_ROOT = Path(__file__).parents[1]
_NATIVE = _ROOT / "node" / "native" / "src"
_TRANSPORT = _NATIVE / "transport"
_TRANSPORT_LAYERS = [{"python"}, {"reactor"}, {"clients", "peers"}, {"queues"}, {"protocol"}, {"net"}]
"""The directories of the engine's transport, from top to bottom. Directories of one layer do not use each other."""


def _rust_sources() -> list[Path]:
    sources = sorted(_NATIVE.rglob("*.rs"))
    assert sources, "the engine has moved: this test would check nothing"
    return sources


def _code(path: Path) -> str:
    """Returns the file without its line comments, which may mention forbidden terms."""
    return re.sub(r"//.*", "", path.read_text())


@pytest.mark.parametrize("path", _rust_sources(), ids=lambda p: str(p.relative_to(_NATIVE)))
def test_the_native_engine_does_not_refer_to_etcd_or_raft(path: Path) -> None:
    code = re.sub(r"raftkv", "", _code(path), flags=re.IGNORECASE)
    assert not re.search(r"etcd|(?<!d)raft", code, flags=re.IGNORECASE)  # allows the word "draft"


def _layer_violations(path: Path, code: str) -> list[str]:
    """Returns the Rust paths in `code` that break the layers. `path` is relative to the transport's directory.

    Another directory must be named as `crate::transport::NAME`. Groups, globs and `super` would hide the name.
    """
    directory = path.parts[0]
    level = next(level for level, layer in enumerate(_TRANSPORT_LAYERS) if directory in layer)
    allowed = {directory}.union(*_TRANSPORT_LAYERS[level + 1 :])
    found = [match[0] for match in re.finditer(r"\btransport(?:::(\w*)| as )", code) if match[1] not in allowed]
    depth = len(path.parts) - (2 if path.name == "mod.rs" else 1)
    found += re.findall(r"\buse [^;]*[{,]\s*super::", code)
    for nesting, part in enumerate(code.split("mod tests {", 1)):
        found += [chain for chain in re.findall(r"\b(?:super::)+", part) if chain.count("super") > depth + nesting]
    return found


def test_a_directory_of_the_transport_uses_only_the_layers_below_it() -> None:
    assert {path.name for path in _TRANSPORT.iterdir()} == {"mod.rs"}.union(*_TRANSPORT_LAYERS)
    for path in _TRANSPORT.glob("*/**/*.rs"):
        violations = _layer_violations(path.relative_to(_TRANSPORT), _code(path))
        assert not violations, f"{path} may use only lower layers, as crate::transport::NAME (docs/internals/map.md)"


@pytest.mark.parametrize(
    ("path", "code", "is_allowed"),
    [
        ("peers/connection.rs", "use crate::transport::queues::inbox::Inbox;", True),
        ("peers/connection.rs", "use crate::transport::clients::calls::Call;", False),
        ("net/socket.rs", "let prefix = crate::transport::protocol::grpc::prefix(0);", False),
        ("net/socket.rs", "use crate::transport::{net::tls, reactor};", False),
        ("net/socket.rs", "use super::super::reactor;", False),
        ("net/socket.rs", "use super::{stream, super::reactor::driver};", False),
        ("net/mod.rs", "use super::reactor;", False),
        ("net/tls/trust.rs", "use super::super::stream;", True),
        ("net/socket.rs", "mod tests { use super::super::stream; }", True),
    ],
)
def test_the_layer_check_detects_upward_and_sideways_paths(path: str, code: str, is_allowed: bool) -> None:
    assert (not _layer_violations(Path(path), code)) == is_allowed


@pytest.mark.parametrize("path", _rust_sources(), ids=lambda p: str(p.relative_to(_NATIVE)))
def test_unsafe_rust_is_limited_to_pmem_and_the_c_library_wrappers(path: Path) -> None:
    wrappers = [_TRANSPORT / "protocol" / "h2.rs", _TRANSPORT / "protocol" / "h2" / "hpack.rs"]
    wrappers.append(_TRANSPORT / "net" / "send_queue.rs")
    allowed = path.is_relative_to(_NATIVE / "pmem") or path in wrappers
    if not allowed:
        assert not re.search(r"\bunsafe\b", _code(path))


@pytest.mark.parametrize("path", _rust_sources(), ids=lambda p: str(p.relative_to(_NATIVE)))
def test_every_unsafe_block_says_why_it_is_sound(path: Path) -> None:
    lines = path.read_text().splitlines()
    for number, line in enumerate(lines):
        if re.search(r"\bunsafe\s*(\{|impl)", line.split("//")[0]):
            context = "\n".join(lines[max(0, number - 8) : number + 1])
            assert "SAFETY" in context, f"{path.name}:{number + 1}: no SAFETY comment above this unsafe block"


@pytest.mark.parametrize("folder", ["node/raftkv_node/raft", "operator", "playground"])
def test_the_raft_operator_and_playground_packages_do_not_import_the_native_engine(folder: str) -> None:
    sources = sorted((_ROOT / folder).rglob("*.py"))
    assert sources
    for path in sources:
        assert not re.search(r"^\s*(from|import)\s.*\b_engine\b", path.read_text(), flags=re.MULTILINE), path


@pytest.mark.slow
def test_no_module_imports_a_test_module() -> None:
    """Shared helpers belong in tests/support, or in a helper module beside the tests."""
    pattern = re.compile(r"^\s*(?:from|import) tests\b.*\b(?:test_\w+|conftest)\b", flags=re.MULTILINE)
    sources = [path for name in ("tests", "tools", "benchmarks") for path in (_ROOT / name).rglob("*.py")]
    assert [str(path.relative_to(_ROOT)) for path in sources if pattern.search(path.read_text())] == []


@pytest.mark.slow
def test_programs_in_strings_import_only_names_that_exist() -> None:
    """Linters do not read these programs, and those of benchmarks and long suites rarely run."""
    pattern = re.compile(r"^from raftkv_[\w.]+ import [\w, ]+$", flags=re.MULTILINE)
    for path in (path for name in ("tests", "tools", "benchmarks") for path in (_ROOT / name).rglob("*.py")):
        for statement in pattern.findall(path.read_text()):
            exec(compile(statement, path, "exec"), {})


def _compiled() -> dict[str, str]:
    """Returns the source of each module that is compiled in wheels."""
    listed = re.search(r"^COMPILED = (\(.*?^\))", (_ROOT / "setup.py").read_text(), flags=re.MULTILINE | re.DOTALL)
    assert listed is not None
    names = ast.literal_eval(listed[1])
    return {name: (_ROOT / "node" / "raftkv_node" / f"{name}.py").read_text() for name in names}


def test_mypyc_compiles_neither_threaded_modules_nor_the_write_ahead_log() -> None:
    """Compiled code does not yield the GIL. A module that must not be compiled states that in its docstring."""
    compiled = _compiled()
    assert {name.partition("/")[0] for name in compiled} == {"raft", "store", "util", "server", "api"}
    for name, text in compiled.items():
        assert "ever compiled" not in text, name
        assert "Thread(" not in text, name


def test_no_attribute_in_a_compiled_module_collides_with_a_c_keyword() -> None:
    """mypyc prefixes an underscore, and names such as `__signed` are keywords in gcc."""
    words = (
        "alignof asm attribute complex const extension imag inline label real restrict signed thread typeof volatile"
    )
    for name, text in _compiled().items():
        assert not re.search(rf"\bself\._({'|'.join(words.split())})\b", text), name


@pytest.mark.slow
def test_member_code_never_raises_an_exception_instance_stored_in_a_module_constant() -> None:
    """A shared instance would retain its traceback and the frames of every request. Use `EtcdError.fresh`."""
    for path in sorted((_ROOT / "node" / "raftkv_node").rglob("*.py")):
        assert not re.search(r"^\s*raise [A-Z][A-Z_]+( from .*)?$", path.read_text(), flags=re.MULTILINE), path
