"""Runs the ``raftkv`` command as ``python -m raftkv_node.cli``."""

import sys

from raftkv_node.cli import main

sys.exit(main())
