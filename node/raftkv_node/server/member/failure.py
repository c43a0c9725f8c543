"""The error that stops a node."""


class Failure(Exception):
    """A fatal error that stops the node. The message is one sentence."""
