"""Compares the members' data, and settles the dispute if it differs (D22, D31)."""
