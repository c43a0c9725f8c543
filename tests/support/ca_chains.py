"""Chains of CAs, each with a bundle and the CA that limits a certificate of one year."""

from datetime import UTC, datetime, timedelta

from tests.support.cert_manager import issue

START = datetime(2026, 1, 1, tzinfo=UTC)


def ca(name, days, parent=None, previous=None, since=START):
    key = {"algorithm": "ECDSA", "rotationPolicy": "Never"}
    spec = {"commonName": name, "secretName": name, "isCA": True, "duration": f"{days * 24}h", "privateKey": key}
    return issue(spec, since, parent, previous)


def chains():
    short, long, expired = ca("root", 30), ca("root", 900), ca("root", 30, since=START - timedelta(days=60))
    renewed, below_short = ca("root", 900, previous=expired), ca("intermediate", 900, short)
    cross_signed = ca("new", 30, long, previous=(new := ca("new", 900)))
    return {
        "root": (short, (), "CN=root"),
        "intermediate": (ca("intermediate", 30, long), (), "CN=intermediate"),
        "root above an intermediate": (below_short, (), "CN=root"),
        "root above an intermediate in the bundle": (below_short, (below_short, short), "CN=root"),
        "needed CA beside a later one with its name": (short, (long, short), "CN=root"),
        "retained expired CA": (long, (expired, long), None),
        "retained expiring CA": (long, (short, long), None),
        "retained CA with the same key": (renewed, (expired, renewed), None),
        "unneeded cross-signed CA": (cross_signed, (long, new), None),
    }
