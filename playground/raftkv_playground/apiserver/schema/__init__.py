"""Structural types (shapes) of built-in kinds and custom resources, and functions that traverse values by type."""
