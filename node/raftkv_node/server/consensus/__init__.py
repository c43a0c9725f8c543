"""The write path from client requests to durable, committed and applied entries, and linearizable reads."""
