"""Executes the decided actions, tracks their failures, and writes the status and Events."""
