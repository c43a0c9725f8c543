"""Strategies that implement the kind-specific defaulting, admission and validation of the built-in kinds."""
