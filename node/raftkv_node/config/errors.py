"""The error and the exit code for an unusable configuration."""

from __future__ import annotations

EXIT_USAGE = 64
"""Exit code of a command line, environment or configuration that cannot be used (sysexits' EX_USAGE)."""


class ConfigError(ValueError):
    """The configuration cannot be used; the text is one sentence for a person."""
