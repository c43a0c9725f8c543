"""Prints the revision and the value's size for each event under a prefix. Runs in etcd3gw's own environment."""

import sys

import etcd3gw

if __name__ == "__main__":
    port, prefix = sys.argv[1:]
    events, _ = etcd3gw.client("127.0.0.1", int(port)).watch_prefix(prefix, start_revision=1)
    for event in events:
        print(event["kv"]["mod_revision"], len(event["kv"]["value"]), flush=True)
