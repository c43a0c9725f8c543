"""Raft consensus as a pure state machine, with no clock, socket or thread, and only injected randomness.

`Raft` is the entry point. `docs/internals/raft.md` describes the contract with the caller, the roles, the messages and
the invariants. Comments cite the Raft paper (Ongaro and Ousterhout 2014, "the paper"), the dissertation (Ongaro 2014,
"thesis"), and the project's durability (D) and membership (M) rules.
"""
