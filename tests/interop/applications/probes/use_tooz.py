"""Uses tooz, which has no login and no watch of keys. Each line is stored as a group's data, under a lock."""

import sys
from pathlib import Path

from tooz import coordination

SECONDS = 10


def check(coordinator, value):
    """Uses a new name in each attempt, because a failed attempt may have left its lock and its group."""
    with coordinator.get_lock(value)(blocking=SECONDS):
        coordinator.create_group(value).get(SECONDS)
        coordinator.join_group(value, capabilities=value).get(SECONDS)
        assert coordinator.get_members(value).get(SECONDS) == {b"probe"}
        assert coordinator.get_member_capabilities(value, b"probe").get(SECONDS) == value


if __name__ == "__main__":
    secret = Path(sys.argv[1])
    coordinator = coordination.get_coordinator(
        f"etcd3+{(secret / 'uri').read_text()}?ca_cert={secret}/ca.crt", b"probe"
    )
    coordinator.start(start_heart=True)
    for attempt, line in enumerate(sys.stdin):
        try:
            check(coordinator, f"{line.strip()}-{attempt}".encode())
            print("ok", flush=True)
        except Exception as error:
            print(*repr(error).split(), flush=True)
