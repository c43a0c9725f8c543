"""The operator's reporting: conditions, the member list, the status message, and Events on transitions."""
