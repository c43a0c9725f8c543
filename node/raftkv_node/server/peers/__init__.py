"""Peer communication: discovery, connections, and the checks that decide which members may take part in consensus."""
