"""Finds damaged records, and repairs them from peers while the member runs (D23)."""
