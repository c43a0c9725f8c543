"""Tests of the linearizability checker in `tests.support.histories`."""
