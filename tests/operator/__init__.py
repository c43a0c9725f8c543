"""Tests of `raftkv_operator`. The layout mirrors the package."""
