"""Benchmarks. docs/internals/performance.md lists their commands and results."""

from tools.isolation import isolate

isolate()
