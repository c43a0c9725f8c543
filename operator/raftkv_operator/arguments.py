"""The argument parser of ``raftkv operator``. This module imports no operator code, so it is cheap to load."""

from __future__ import annotations

import argparse
import os

LEASE_VARIABLE = "RAFTKV_OPERATOR_LEASE"


def _address(text: str) -> str:
    if text and not text.rpartition(":")[2].isdigit():
        raise argparse.ArgumentTypeError(f"{text} has no port. Use HOST:PORT")
    if text and int(text.rpartition(":")[2]) > 65535:
        raise argparse.ArgumentTypeError(f"{text} has a port above 65535")
    return text


def _lease(text: str) -> tuple[str, str] | None:
    namespace, _, name = text.partition("/")
    if text and not (namespace and name and "/" not in name):
        raise argparse.ArgumentTypeError(f"{text} is not a Lease name. Use NAMESPACE/NAME")
    return (namespace, name) if text else None


def parser() -> argparse.ArgumentParser:
    """Builds the argument parser of ``raftkv operator``."""
    found = argparse.ArgumentParser(
        prog="raftkv operator", description="Reconciles the RaftKVCluster objects of a Kubernetes cluster."
    )
    found.add_argument(
        "--kubeconfig", metavar="FILE", help="kubeconfig file (default: $KUBECONFIG or the pod's service account)"
    )
    found.add_argument(
        "--namespace",
        action="append",
        default=[],
        metavar="NAME",
        help="watch only this namespace; may be repeated (default: all namespaces)",
    )
    found.add_argument(
        "--lease",
        default=os.environ.get(LEASE_VARIABLE, ""),
        type=_lease,
        metavar="NAMESPACE/NAME",
        help="Lease for leader election among operator replicas. Operators that watch different namespaces require "
        f"different Leases (default: ${LEASE_VARIABLE}, or no leader election)",
    )
    found.add_argument(
        "--listen",
        default="",
        type=_address,
        metavar="HOST:PORT",
        help="address for /healthz, /readyz and /metrics, for example 0.0.0.0:8080 (default: disabled)",
    )
    found.add_argument(
        "--check",
        metavar="LABELS",
        help="exit with 0 if the operator pods with these labels in --namespace are ready, and with 1 otherwise",
    )
    found.add_argument("--log-level", choices=["debug", "info", "warn", "warning", "error"], default="info")
    found.add_argument(
        "--log-format", choices=["text", "plain", "json"], default="plain", help="plain is an alias of text"
    )
    return found
