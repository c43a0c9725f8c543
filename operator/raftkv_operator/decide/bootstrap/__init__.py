"""Rules that create a cluster: empty, from a backup, from retained claims, or as a replica of another cluster."""
