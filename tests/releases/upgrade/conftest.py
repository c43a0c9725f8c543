"""Environment for the upgrade tests."""

import os

os.environ.setdefault("GRPC_VERBOSITY", "NONE")  # gRPC logs each refused connection
