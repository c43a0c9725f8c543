"""The error and the exit code for an unusable configuration."""

from __future__ import annotations

EXIT_USAGE = 64
"""Exit code for an invalid command line, environment or configuration (EX_USAGE in sysexits.h)."""


class ConfigError(ValueError):
    """The configuration is invalid. The message is one sentence for the user."""
