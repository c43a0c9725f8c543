"""The RaftKV node: a member of a strongly consistent key-value cluster that speaks the etcd v3 gRPC API."""

from importlib.metadata import version
from importlib.util import find_spec

__version__ = version("raftkv")


def compiled(module: str = "raftkv_node.server.node.node") -> bool:
    """Returns True if `module` is compiled with mypyc in this installation.

    The default module represents all event loop modules (see "Compiled modules" in `docs/internals/map.md`).
    """
    spec = find_spec(module)
    return spec is not None and spec.origin is not None and not spec.origin.endswith(".py")


def version_line() -> str:
    """Returns the output of ``--version``."""
    return f"raftkv {__version__} ({'compiled' if compiled() else 'interpreted'})"
