"""Seeds for randomized tests."""

from __future__ import annotations

import os
import secrets

FIXED_SEED = 20_240_601


def choose_seed() -> int:
    """Returns the same seed in every run, so that a failure can be reproduced. `FRESH=1` draws a new seed."""
    return secrets.randbelow(1 << 31) if os.environ.get("FRESH") else FIXED_SEED
