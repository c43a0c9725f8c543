"""The listeners of a member, and their TLS settings and certificates."""
