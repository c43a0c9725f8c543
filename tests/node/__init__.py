"""Tests of `raftkv_node`. The layout mirrors the package."""
