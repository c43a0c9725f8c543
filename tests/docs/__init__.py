"""Tests of the manual: its manifests, quoted messages, released links and site."""
