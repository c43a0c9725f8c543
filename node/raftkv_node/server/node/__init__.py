"""The node's event loop, and the dispatch of calls and events to the services."""
