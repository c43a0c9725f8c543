"""Tests of the benchmarks, and instruction counts that guard against performance regressions."""
