"""The slow-request log and the audit log, which show who made a request.

Both logs observe the two ends of a call: its arrival in the engine's batch, and the engine's report of its end
(`EV_CALL_ENDED`). Services do not write records. A new RPC, a new reason for a rejection or a new way to respond is
therefore covered without further code. A call that a member forwards to the leader is no call of the leader's engine,
so only the member that the client called records it.
"""
