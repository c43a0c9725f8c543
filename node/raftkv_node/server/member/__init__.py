"""A node that has an identity: its Raft core, log, store and peers, and the order in which a turn drives them.

`member.py` builds the components and runs them. `environment.py` provides its clock, log, store and peers.
"""
