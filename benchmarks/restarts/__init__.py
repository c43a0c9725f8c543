"""Counts the requests that fail during restarts and crashes: `make bench ROWS=restarts`.

`events` defines the events, `hosts` provides their network, `run` runs one event, and `targets` defines the rows.
"""
