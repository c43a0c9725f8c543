"""Creates a new cluster from the data of one member, after the old cluster has lost its quorum."""
