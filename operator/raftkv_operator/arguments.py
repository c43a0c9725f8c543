"""The argument parser of ``raftkv operator``. This module imports no operator code, so it is cheap to load."""

from __future__ import annotations

import argparse
import os

LEASE_VARIABLE = "RAFTKV_OPERATOR_LEASE"


def _address(text: str) -> str:
    if text and not text.rpartition(":")[2].isdigit():
        raise argparse.ArgumentTypeError(f"{text} has no port, write HOST:PORT")
    return text


def _lease(text: str) -> tuple[str, str] | None:
    namespace, _, name = text.partition("/")
    if text and not (namespace and name and "/" not in name):
        raise argparse.ArgumentTypeError(f"{text} is no Lease, write NAMESPACE/NAME")
    return (namespace, name) if text else None


def parser() -> argparse.ArgumentParser:
    """Builds the argument parser of ``raftkv operator``."""
    found = argparse.ArgumentParser(
        prog="raftkv operator", description="Looks after the RaftKVCluster objects of a Kubernetes cluster."
    )
    found.add_argument("--kubeconfig", metavar="FILE", help="default: KUBECONFIG, or the pod's service account")
    found.add_argument(
        "--namespace",
        action="append",
        default=[],
        metavar="NAME",
        help="look after this namespace only; may be repeated (default: all namespaces)",
    )
    found.add_argument(
        "--lease",
        default=os.environ.get(LEASE_VARIABLE, ""),
        type=_lease,
        metavar="NAMESPACE/NAME",
        help="of all operators that name this Lease only its holder acts, and the others wait to take over; operators "
        f"for other namespaces need one of their own (default: {LEASE_VARIABLE}, or act always)",
    )
    found.add_argument(
        "--listen",
        default="",
        type=_address,
        metavar="HOST:PORT",
        help="serve /healthz, /readyz and /metrics here, e.g. 0.0.0.0:8080 (default: not at all)",
    )
    found.add_argument(
        "--check",
        metavar="LABELS",
        help="start nothing: say whether the operators with these labels, in the one --namespace, are ready (0 or 1)",
    )
    found.add_argument("--log-level", choices=["debug", "info", "warn", "warning", "error"], default="info")
    found.add_argument("--log-format", choices=["text", "plain", "json"], default="plain", help="plain is text")
    return found
