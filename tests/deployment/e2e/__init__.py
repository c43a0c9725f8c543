"""End-to-end scenarios with the operator and real members."""
