"""Tests of `raftkv_playground`."""
