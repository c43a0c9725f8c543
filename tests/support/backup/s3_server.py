"""A real S3-compatible server as a process of the tests: MinIO on a loopback port, with credentials of its own.

Whoever uses it has an environment in which the client library finds these credentials and asks nobody else for some: no
file of the host, and no address at which a cloud would tell them.
"""

from __future__ import annotations

import json
import os
import re
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from unittest.mock import patch

import boto3
import pytest

from tools.conda import PackageUnavailable, installed

KEY, SECRET = "tests-only", "tests-only-secret"
_START_SECONDS = 60


def client_environment(folder: Path) -> dict[str, str]:
    """Where the client library looks for credentials, and nowhere else."""
    return {
        "AWS_ACCESS_KEY_ID": KEY,
        "AWS_SECRET_ACCESS_KEY": SECRET,
        "AWS_EC2_METADATA_DISABLED": "true",
        "AWS_CONFIG_FILE": str(folder / "no-config"),
        "AWS_SHARED_CREDENTIALS_FILE": str(folder / "no-credentials"),
    }


@contextmanager
def only_tests_credentials(folder: Path) -> Iterator[None]:
    """This process, and all that it starts, in that environment."""
    kept = {name: value for name, value in os.environ.items() if not name.startswith("AWS_")}
    with patch.dict(os.environ, {**kept, **client_environment(folder)}, clear=True):
        yield


@dataclass
class S3Server:
    """One that runs."""

    endpoint: str
    process: subprocess.Popen[bytes]

    def bucket(self, name: str) -> str:
        """Makes a bucket."""
        client = boto3.client("s3", endpoint_url=self.endpoint, region_name="us-east-1")
        client.create_bucket(Bucket=name)
        return name

    def place(self, path: str, **options: str) -> str:
        """A place in one of its buckets."""
        return f"s3://{path}?" + "&".join(
            f"{name}={value}" for name, value in {"endpoint": self.endpoint, **options}.items()
        )


@contextmanager
def s3_server(folder: Path, **settings: str) -> Iterator[S3Server]:
    """Starts MinIO; the test is skipped where there is none."""
    try:
        program = installed("minio-server") / "minio"
    except PackageUnavailable as why:
        pytest.skip(f"no S3-compatible server: {why}")
    folder.mkdir(parents=True, exist_ok=True)
    with only_tests_credentials(folder):
        environment = {
            **os.environ,
            "MINIO_ROOT_USER": KEY,
            "MINIO_ROOT_PASSWORD": SECRET,
            "MINIO_BROWSER": "off",
            "MINIO_UPDATE": "off",
            **settings,
        }
        log = folder / "log"
        arguments = ["server", "--json", "--address", "127.0.0.1:0", "--config-dir", str(folder / "config")]
        with log.open("wb") as output:
            process = subprocess.Popen(
                [program, *arguments, str(folder / "data")], env=environment, stdout=output, stderr=output
            )
        try:
            yield S3Server(_endpoint(process, log), process)
        finally:
            process.kill()
            process.wait()


def _endpoint(process: subprocess.Popen[bytes], log: Path) -> str:
    """The address that the system has chosen for it, once it is told."""
    deadline = time.monotonic() + _START_SECONDS
    while time.monotonic() < deadline and process.poll() is None:
        for line in log.read_text().splitlines():
            found = re.search(
                r"http://127\.0\.0\.1:[1-9]\d*", json.loads(line).get("message", "") if line.startswith("{") else ""
            )
            if found:
                return found[0]
        time.sleep(0.05)
    raise AssertionError(f"MinIO did not start: {log.read_text()[-2000:]}")
