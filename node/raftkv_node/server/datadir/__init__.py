"""The data directory's identity and marker files, and the checks of its contents before a member starts."""
