"""Benchmarks. docs/internals/performance.md lists their commands and results."""
