"""etcd's API, independent of the server: RPC registry, access levels, request validation, errors and HTTP routes."""
