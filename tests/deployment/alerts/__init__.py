"""`make alerts`: triggers each alert under a real Prometheus."""
