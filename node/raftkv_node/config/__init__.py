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
