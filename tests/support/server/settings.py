"""The warnings that a member logs about its settings."""

from collections import namedtuple

from raftkv_node.config.loading import Settings

Ignored = namedtuple("Ignored", "names reason")


def ignored_settings(arguments, environment):
    """Returns the flags, variables and file keys that an existing member ignores, each with the reason."""
    return [Ignored(one.names, one.reason) for one in Settings(arguments, environment).warnings(bootstrapping=False)]
