"""Uses python-etcd3, which logs in only in its constructor. Further arguments are gRPC options, as NAME=VALUE."""

import queue
import sys
from pathlib import Path

import etcd3

SECONDS = 10


class Probe:
    def __init__(self, secret, options):
        host, port, user, password = ((secret / key).read_text() for key in ("host", "port", "username", "password"))
        self.client = etcd3.client(
            host, int(port), ca_cert=str(secret / "ca.crt"), user=user, password=password, grpc_options=options or None
        )
        self.responses = queue.SimpleQueue()
        self.next_revision = None
        self.is_watching = False

    def wait_for_event(self, value):
        """Reads the standing watch. The library reports a broken stream, and leaves the resumption to its caller."""
        while True:
            if not self.is_watching:
                self.client.add_watch_callback("etcd3", self.responses.put, start_revision=self.next_revision)
                self.is_watching = True
            if isinstance(response := self.responses.get(timeout=SECONDS), Exception):
                self.is_watching = False
                continue
            self.next_revision = response.events[-1].mod_revision + 1
            if value in [event.value for event in response.events]:
                return

    def check(self, value):
        revision = self.client.put("etcd3", value).header.revision
        self.next_revision = self.next_revision or revision
        assert self.client.get("etcd3")[0] == value
        self.wait_for_event(value)
        # A second watch shares the stream, and the member checks the stream's token again.
        assert self.client.watch_once("etcd3", SECONDS, start_revision=revision).value == value


if __name__ == "__main__":
    probe = Probe(Path(sys.argv[1]), [tuple(option.split("=")) for option in sys.argv[2:]])
    for line in sys.stdin:
        try:
            probe.check(line.strip().encode())
            print("ok", flush=True)
        except Exception as error:
            print(*repr(error).split(), flush=True)
