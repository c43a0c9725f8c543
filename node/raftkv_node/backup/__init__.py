"""Backups: saves a cluster's data to files, and creates new clusters from those files.

This package is the layer between the command line and the server. It depends on the formats of the store and the log,
and on how a member is bootstrapped. The server never imports it. A member that needs its functionality runs it as a
separate process.
"""
