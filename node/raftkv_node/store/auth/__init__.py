"""Users, roles, login sessions and permissions.

`state` and `sessions` hold the data, and `apply` changes it. `permissions` combines a user's roles into key ranges, and
`checks` tests requests against them. `stream_login` decides how long a stream may stay open.
"""
