"""Rules for ``spec.recovery``: recovery from a lost quorum, and restore in place."""
