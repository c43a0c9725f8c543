"""Rules for rolling restarts, version changes and the PodDisruptionBudget."""
