"""Compares the playground's API server with a recording of a real one."""
