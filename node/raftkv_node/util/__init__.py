"""Small helpers that any package of the member may import: addresses, durations, sizes, threads and usage errors."""
