"""The process of a member whose backend cannot be loaded: its event loop, its repair, and the restarts around it."""
