"""The server process: a single-threaded event loop over the Rust engine, and the services that it runs.

A "turn" is one iteration of the event loop. Imports point downwards only, through these layers:

- `lifecycle/` starts and stops the process, and `check_config` validates its settings without starting it.
- `recovery/` creates a new cluster from the data of one member.
- `node` runs the event loop. `repair_mode/` runs instead if the backend cannot be loaded.
- `services/` holds the services that clients and the operator call.
- `member` is a node that has an identity. It is built from the packages below.
- `streams/` holds watches, large responses and blocking calls. `leases/` expires leases. `peers/` holds the connections
  to other members and their admission checks. `snapshots/` transfers snapshots.
- `consensus/` turns writes into applied entries. `membership/` changes the cluster's configuration.
- `transport/` holds listeners and TLS, `auth/` holds passwords and tokens, and `datadir/` checks the data directory.
- `runtime/` and `metrics/` hold utilities that every layer uses.
"""
