"""Lease expiry: the lessor that runs on the leader, and the clients' keep-alive streams."""
