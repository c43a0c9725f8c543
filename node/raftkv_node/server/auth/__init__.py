"""Password hashes and auth tokens."""
