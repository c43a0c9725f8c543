"""The entry point of ``kubectl_complete-raftkv``. Installed scripts import it from this path."""

from raftkv_node.cli.completion import for_kubectl as for_kubectl  # noqa: PLC0414
