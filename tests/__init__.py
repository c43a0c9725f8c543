"""The test suites. docs/internals/testing.md describes them. Shared helpers are in `tests.support`."""
