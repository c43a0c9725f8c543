"""The member's Prometheus metrics."""
