"""The operator of release 0.1.0 on the world in memory: its own code, out of the repository's history.

Its modules are called as today's are. So they are imported while those stand aside, and what crosses between them and
the world (resources, errors, views) is translated by name.
"""

from __future__ import annotations

import enum
import subprocess
import sys
import tempfile
from collections.abc import Awaitable, Callable
from dataclasses import fields, is_dataclass
from functools import cache
from pathlib import Path
from types import ModuleType
from typing import Any

import prometheus_client
import pytest
from raftkv_operator.observe import admin_types, interfaces

from tests.support.operator.fakes import FakeMembers
from tests.support.operator.world import NAME, NAMESPACE, World

ROOT = Path(__file__).parents[3]
COMMIT = "0aa3c5b"
PACKAGE = "raftkv_operator"


@cache
def first_release() -> dict[str, ModuleType]:
    """The modules of release 0.1.0's operator by their names of then."""
    command = ["git", "archive", COMMIT, f"operator/{PACKAGE}"]
    archive = subprocess.run(command, cwd=ROOT, capture_output=True, check=False)
    if archive.returncode:
        pytest.skip(f"{COMMIT} is not in this clone's history: git fetch --unshallow brings it")
    folder = tempfile.mkdtemp(prefix="raftkv-first-")
    subprocess.run(["tar", "-x", "-C", folder], input=archive.stdout, check=True)
    today = {name: sys.modules.pop(name) for name in list(sys.modules) if name.partition(".")[0] == PACKAGE}
    sys.path.insert(0, f"{folder}/operator")
    registry: Any = prometheus_client.REGISTRY
    registry.register = lambda _: None  # today's operator has its metrics there, under the same names
    try:
        __import__(f"{PACKAGE}.loop")
        return {name: sys.modules.pop(name) for name in list(sys.modules) if name.partition(".")[0] == PACKAGE}
    finally:
        del registry.register
        sys.path.pop(0)
        sys.modules.update(today)


def _seams() -> Any:
    return first_release()[f"{PACKAGE}.observe.seams"]


def _translated(value: Any, into: Any) -> Any:
    """The same value in the words of the other release's views: what that one does not know is left out."""
    if isinstance(value, enum.Enum):
        return getattr(into, type(value).__name__)[value.name]
    if is_dataclass(value) and not isinstance(value, type):
        kind = getattr(into, type(value).__name__)
        return kind(
            **{
                one.name: _translated(getattr(value, one.name), into)
                for one in fields(kind)
                if hasattr(value, one.name)
            }
        )
    if isinstance(value, tuple | frozenset):
        return type(value)(_translated(one, into) for one in value)
    return value


class _Across:
    """Calls something of today's world with what release 0.1.0 says, and answers in its words."""

    def __init__(self, inner: Any) -> None:
        self._inner = inner

    def __getattr__(self, name: str) -> Callable[..., Awaitable[Any]]:
        then, then_views = _seams(), first_release()[f"{PACKAGE}.observe.views"]
        resources = {one.plural: one for one in vars(interfaces).values() if isinstance(one, interfaces.Resource)}

        async def call(*given: Any) -> Any:
            words = [
                resources[g.plural] if isinstance(g, then.Resource) else _translated(g, admin_types) for g in given
            ]
            try:
                return _translated(await getattr(self._inner, name)(*words), then_views)
            except interfaces.KubeError as error:
                raise then.KubeError(error.code, error.reason, error.message) from error
            except interfaces.MemberError as error:
                raise then.MemberError(error.code, error.message) from error

        return call


def first_operator(world: World) -> Any:
    """A freshly started operator of release 0.1.0; ``world.step`` runs a pass of it."""
    loop = first_release()[f"{PACKAGE}.loop"]
    members = _Across(FakeMembers(world))
    return loop.ClusterLoop((NAMESPACE, NAME), _Across(world.kube), lambda _: members, clock=lambda: world.now)
