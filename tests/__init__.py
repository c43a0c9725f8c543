"""The test suites. docs/internals/testing.md describes them. Shared helpers are in `tests.support`."""

from tools.isolation import isolate

isolate()
