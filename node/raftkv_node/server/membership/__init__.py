"""Membership, voter roles, leader placement and restart permission. The leader decides, and the log records it."""
