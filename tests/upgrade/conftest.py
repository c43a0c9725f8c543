"""Makes importable: clients and checkers of chaos and histories, how members are started, released versions."""

import os

os.environ.setdefault("GRPC_VERBOSITY", "NONE")  # it tells of each connection that a member refuses
