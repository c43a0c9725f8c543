"""Readers that compare actual objects and users with the desired ones. They change nothing.

Each reader returns its findings for ``Observed``, and prepares the requests that would correct a difference.
"""
