"""Responses that are sent incrementally: watches, range streams, and unary responses too large to send at once."""
