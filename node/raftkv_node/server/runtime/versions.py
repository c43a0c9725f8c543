"""The version numbers that are reported to clients."""

from raftkv_node import __version__, compiled

ETCD_VERSION = "3.6.6"
"""The etcd release whose API RaftKV implements. Clients parse it, so it must be a semantic version. The Kubernetes API
server requires 3.5.13 or later before it relies on watch progress requests."""

CLUSTER_VERSION = "3.6.0"
STORAGE_VERSION = "3.6.0"

RAFTKV_VERSION = __version__
COMPILED = compiled()
