"""Rules for the members' claims: access mode, protection from pruning, and resizing."""
