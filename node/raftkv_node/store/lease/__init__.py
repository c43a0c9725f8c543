"""The replicated part of leases: `state` holds the leases and their keys, and `apply` applies lease commands.

Timers and keep-alives are in `server/leases`.
"""
