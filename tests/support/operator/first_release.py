"""Runs the operator of release 0.1.0, taken from the Git history, against the simulated world.

Its modules have the same names as the current ones, so the current ones are removed from `sys.modules` during the
import. Values that pass between the old code and the world (resources, errors, views) are translated by name.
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
from raftkv_operator.observe import admin_types, interfaces

from tests.support.operator.fakes import FakeMembers
from tests.support.operator.world import NAME, NAMESPACE, World
from tools.releases import commit_of

ROOT = Path(__file__).parents[3]
PACKAGE = "raftkv_operator"


@cache
def first_release() -> dict[str, ModuleType]:
    """Imports the operator of release 0.1.0, and returns its modules by their names in that release."""
    command = ["git", "archive", commit_of("0.1.0"), f"operator/{PACKAGE}"]
    archive = subprocess.run(command, cwd=ROOT, capture_output=True, check=True)
    folder = tempfile.mkdtemp(prefix="raftkv-first-")
    subprocess.run(["tar", "-x", "-C", folder], input=archive.stdout, check=True)
    today = {name: sys.modules.pop(name) for name in list(sys.modules) if name.partition(".")[0] == PACKAGE}
    sys.path.insert(0, f"{folder}/operator")
    registry: Any = prometheus_client.REGISTRY
    registry.register = lambda _: None  # the current operator has registered the same metric names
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
    """Converts a value to the other release's type of the same name, dropping fields that the type lacks."""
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


class _FirstReleaseAdapter:
    """Adapts a current fake to the argument, result and error types of release 0.1.0."""

    def __init__(self, inner: Any) -> None:
        self._inner = inner

    def __getattr__(self, name: str) -> Callable[..., Awaitable[Any]]:
        then, then_views = _seams(), first_release()[f"{PACKAGE}.observe.views"]
        resources = {one.plural: one for one in vars(interfaces).values() if isinstance(one, interfaces.Resource)}

        async def call(*given: Any) -> Any:
            words = [
                resources[g.plural] if isinstance(g, then.Resource) else _translated(g, admin_types) for g in given
            ]
            self._inner.world.expects_remedies = False
            try:
                return _translated(await getattr(self._inner, name)(*words), then_views)
            except interfaces.KubeError as error:
                raise then.KubeError(error.code, error.reason, error.message) from error
            except interfaces.MemberError as error:
                raise then.MemberError(error.code, error.message) from error
            finally:
                self._inner.world.expects_remedies = True

        return call


def first_operator(world: World) -> Any:
    """Returns a newly started operator of release 0.1.0. ``world.step`` runs one pass of it."""
    loop = first_release()[f"{PACKAGE}.loop"]
    members = _FirstReleaseAdapter(FakeMembers(world))
    return loop.ClusterLoop(
        (NAMESPACE, NAME), _FirstReleaseAdapter(world.kube), lambda _: members, clock=lambda: world.now
    )
