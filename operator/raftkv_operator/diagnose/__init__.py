"""Determines what is wrong with a cluster, and which remedy to offer. ``checks`` has the ordered table."""
