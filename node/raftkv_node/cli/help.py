"""The help pages of the subcommands, each with an example. Printing a page imports only its parser."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import takewhile
from pkgutil import resolve_name
from typing import Final

from raftkv_node.backup.cli import usage as snapshot_usage
from raftkv_node.cli.completion import PARSERS
from raftkv_node.config.reference import flags_help
from raftkv_node.util.usage import subcommands

EXAMPLES: Final = (
    "adr probe /mnt/pmem0/raftkv",
    "adr inspect /var/lib/raftkv",
    "adr verify /var/lib/raftkv",
    "adr drain /var/lib/raftkv",
    "archive s3://backups/demo --endpoints=localhost:2379 --keep=7d",
    "archive status s3://backups/demo",
    "bench put --endpoints=localhost:2379 --total=10000",
    "bench txn --cas --duration=10s",
    "bench range --limit=100 --duration=10s",
    "bench mixed --ratio=1:9 --duration=10s",
    "bench watch --watchers=1000 --duration=10s",
    "bench watch-latency --total=1000",
    "bench kubernetes --nodes=5000",
    "bench lease --duration=10s",
    "bench lease-grant --total=10000",
    "bench lease-keepalive --leases=1000 --duration=10s",
    "bench log-buffer --data-dir=/var/lib/raftkv --adr-path=/mnt/pmem0/raftkv",
    "completion bash",
    "contents --endpoints=localhost:2379 --depth=3",
    "diff user/1 --exact --from-revision=41 --values",
    "dispute status --endpoints=localhost:2379",
    "dispute resolve 5f3a9c1e --keep=demo-1",
    "follow --source=etcd:2379 --endpoints=demo:2379 --buffer=/var/tmp/follow",
    "history user/1 --values --endpoints=localhost:2379",
    "identity /var/lib/raftkv",
    "node --name=demo-1 --data-dir=/var/lib/raftkv",
    "operator --namespace=prod",
    "playground up --sample three-nodes",
    "quota list --endpoints=localhost:2379",
    "quota set /tenants/shop/ --max-bytes=100Mi",
    "quota delete /tenants/shop/",
    "revert user/1 --exact --to-revision=41 --plan=user.plan --endpoints=localhost:2379",
    "salvage /var/lib/raftkv salvaged.db",
    "snapshot save backup.db --endpoints=localhost:2379 --verify",
    "snapshot status backup.db",
    "snapshot restore backup.db --name=demo-1 --data-dir=/var/lib/raftkv",
    "snapshot verify backup.db",
    "snapshot list s3://backups/demo",
    "snapshot delete s3://backups/demo/old.db",
    "verify /var/lib/raftkv",
)
"""A page shows the first example that starts with its command."""


def help_page(words: Sequence[str]) -> str:
    """Returns the help of the command that `words` start with, or an empty string if the command must print it."""
    names = list(takewhile(lambda word: not word.startswith("-"), words))
    path = next((path for path in (" ".join(names[:2]), names[0]) if path in PARSERS), " ".join(names))
    if path in PARSERS:
        parser = resolve_name(PARSERS[path])()
        if len(names) > 1 and (inner := subcommands(parser)):
            path, parser = f"{path} {names[1]}", inner.get(names[1])
        text = parser.format_help().rstrip() if parser is not None and parser.add_help else ""
    else:
        text = flags_help() if path == "node" else snapshot_usage() if path == "snapshot" else ""
    example = next((example for example in EXAMPLES if f"{example} ".startswith(f"{path} ")), "")
    return f"{text}\n\nExample: raftkv {example}" if text and example else text
