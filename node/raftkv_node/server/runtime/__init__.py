"""Process utilities for all layers: logging, worker threads, memory, file descriptors and responses to calls."""
