"""Runs the README's commands on the kinds of hosts that users have."""
