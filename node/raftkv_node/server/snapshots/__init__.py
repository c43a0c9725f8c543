"""Sends, receives and installs snapshots for members that are too far behind to catch up from the log."""
