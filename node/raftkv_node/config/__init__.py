"""The configuration of ``raftkv node``.

A setting that etcd also has keeps etcd's flag, variable, key in the configuration file and default. Each of etcd's
settings is implemented, accepted without effect and logged, or refused. A security setting is never silently ignored.

====================  ==================================================================
`table`               one row (`flag.Flag`) per setting
`values`, `urls`      parsers for the rows' values
`conditions`          cases in which a value is treated differently from its row
`sources`, `file`     read the command line, the environment and the configuration file
`loading`, `checks`   build the `NodeConfig` and check combinations of settings
`reference`           renders the table for ``--help`` and the manual
`auth_token`          parses ``--auth-token``
`found_anew`          parses ``--found-anew``
====================  ==================================================================
"""

from raftkv_node.config.checks import MAX_REQUEST_BYTES, check_founders, check_founding
from raftkv_node.config.errors import EXIT_USAGE, ConfigError
from raftkv_node.config.flag import Flag, Treatment
from raftkv_node.config.loading import Settings, parse_arguments
from raftkv_node.config.node_config import NodeConfig
from raftkv_node.config.reference import flags_help, flags_markdown
from raftkv_node.config.sources import ACTIONS, Finding, requested_actions
from raftkv_node.config.table import FLAGS, SETTINGS, WITHOUT_EFFECT
from raftkv_node.config.urls import HOST_MAX_CHARACTERS, Address, parse_client_url, parse_url
from raftkv_node.config.values import MOST_PREFIXES, PREFIX_MAX_BYTES, LogRotation

__all__ = [
    "ACTIONS",
    "EXIT_USAGE",
    "FLAGS",
    "HOST_MAX_CHARACTERS",
    "MAX_REQUEST_BYTES",
    "MOST_PREFIXES",
    "PREFIX_MAX_BYTES",
    "SETTINGS",
    "WITHOUT_EFFECT",
    "Address",
    "ConfigError",
    "Finding",
    "Flag",
    "LogRotation",
    "NodeConfig",
    "Settings",
    "Treatment",
    "check_founders",
    "check_founding",
    "flags_help",
    "flags_markdown",
    "parse_arguments",
    "parse_client_url",
    "parse_url",
    "requested_actions",
]
