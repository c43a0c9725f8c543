"""The RaftKV node: a member of a strongly consistent key-value cluster that speaks the etcd v3 gRPC API."""

from importlib.util import find_spec

__version__: str


def _version() -> str:
    from importlib.metadata import version

    return version("raftkv")


def __getattr__(name: str) -> str:
    """Looks up `__version__` at its first use. That is slow, and must not come before `launcher` blocks SIGTERM."""
    if name != "__version__":
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    found = globals()[name] = _version()
    return found


def compiled(module: str = "raftkv_node.server.node.node") -> bool:
    """Returns True if `module` is compiled with mypyc in this installation.

    The default module represents all event loop modules (see "Compiled modules" in `docs/internals/map.md`).
    """
    spec = find_spec(module)
    return spec is not None and spec.origin is not None and not spec.origin.endswith(".py")


def version_line() -> str:
    """Returns the output of ``--version``."""
    return f"raftkv {_version()} ({'compiled' if compiled() else 'interpreted'})"
