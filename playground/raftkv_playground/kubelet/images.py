"""The allowlist of images that pods can run.

There is no container runtime. An image is identified by the last component of its repository, so
``registry.example/team/raftkv:1.2`` is ``raftkv``. It maps to binaries on this machine: an entrypoint, and the only
commands that ``command:``, exec probes and hooks may use. The tag and digest are ignored, unless an image was
registered for a specific tag. An unknown image fails to pull. An unknown command fails to start.
"""

from __future__ import annotations

import shlex
import sys
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from pathlib import Path

_BASE_PROGRAMS = {"sleep": ("/bin/sleep",)}
"""Commands of the base image that the operator uses."""


@dataclass(frozen=True, slots=True)
class Image:
    """An allowed image. ``programs`` maps each command that a pod may use (``raftkv``) to its host command line."""

    entrypoint: tuple[str, ...]
    programs: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    env: Mapping[str, str] = field(default_factory=dict)

    def command_line(self, command: Iterable[str], args: Iterable[str]) -> list[str]:
        """Returns the command line for a container's ``command`` and ``args``, using Kubernetes' rules.

        Raises LookupError if the command is not in ``programs``.
        """
        words = list(command)
        if not words:
            return [*self.entrypoint, *args]
        name = words[0].rsplit("/", 1)[-1]
        if name not in self.programs:
            raise LookupError(f'exec: "{words[0]}": executable file not found in the playground\'s image')
        return [*self.programs[name], *words[1:], *args]


def repository_name(reference: str) -> str:
    """Returns an image's short name, for example ``raftkv`` for ``registry:5000/team/raftkv:1.2@sha256:...``."""
    return _name_and_tag(reference).split(":", 1)[0]


def _name_and_tag(reference: str) -> str:
    return reference.split("@", 1)[0].rsplit("/", 1)[-1]


def find(images: Mapping[str, Image], reference: str) -> Image | None:
    """Returns the allowed image for a reference, or None if there is none.

    An entry for the specific tag (``raftkv:1.2``) takes precedence over an entry for the name alone.
    """
    return images.get(_name_and_tag(reference)) or images.get(repository_name(reference))


def raftkv_image() -> Image:
    """Returns the built-in image, which runs the ``raftkv`` executable next to the current interpreter."""
    directory = Path(sys.executable).parent
    raftkv = (str(directory / "raftkv"),)
    return Image(
        entrypoint=raftkv,
        programs={"raftkv": raftkv, "kubectl-raftkv": (str(directory / "kubectl-raftkv"),), **_BASE_PROGRAMS},
        env={"PYTHONUNBUFFERED": "1"},
    )


def parse_rule(rule: str) -> tuple[str, Image]:
    """Parses an ``--image`` option of the form ``NAME[:TAG]=COMMAND LINE``. Raises ValueError if it is malformed.

    NAME is also the name of the command inside the image.
    """
    name, separator, command = rule.partition("=")
    words = tuple(shlex.split(command))
    if not separator or not name or not words:
        raise ValueError(f"--image must have the form NAME=COMMAND, got {rule!r}")
    return name, Image(
        entrypoint=words, programs={name.split(":", 1)[0]: words, **_BASE_PROGRAMS}, env={"PYTHONUNBUFFERED": "1"}
    )


def image_map(rules: Iterable[str] = ()) -> dict[str, Image]:
    """Returns the allowlist, which consists of ``raftkv`` and the images from the ``--image`` options."""
    return {"raftkv": raftkv_image(), **dict(map(parse_rule, rules))}
