"""The error that stops a node."""

from raftkv_node.server.runtime.faults import Fatal


class Failure(Fatal):
    """A fatal error that stops the node. The message is one sentence."""
