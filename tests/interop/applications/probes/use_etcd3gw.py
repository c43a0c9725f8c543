"""Uses etcd3gw, which has no login. The second argument is the manual's example that adds one, and defines `client`."""

import sys

SECONDS = 10

if __name__ == "__main__":
    example = {}
    exec(sys.argv[2].replace("/bindings/demo", sys.argv[1]), example)
    client = example["client"]
    for line in sys.stdin:
        try:
            client.put("etcd3gw", value := line.strip().encode())
            ((found, metadata),) = client.get("etcd3gw", metadata=True)
            event = client.watch_once("etcd3gw", SECONDS, start_revision=metadata["mod_revision"])
            assert found == event["kv"]["value"] == value
            print("ok", flush=True)
        except Exception as error:
            print(*repr(error).split(), flush=True)
