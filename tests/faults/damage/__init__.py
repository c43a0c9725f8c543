"""Damages the databases of real members, and checks their responses and their repairs."""
