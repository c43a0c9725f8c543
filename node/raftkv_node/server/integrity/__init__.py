"""Finds damaged and diverging data, and repairs damage from peers (docs/decisions/0014-checksums-and-repair.md)."""
