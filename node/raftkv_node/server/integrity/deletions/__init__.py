"""Notices files that are deleted under a running member, and saves them again (D32)."""
