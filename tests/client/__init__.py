"""Tests of the Python client, `raftkv_client`."""
