"""Compares RaftKV's responses with etcd's."""
