"""A real S3-compatible server for tests: a MinIO process on a loopback port, with test-only credentials.

While it runs, the environment gives the client library these credentials and disables other sources: the host's
configuration files and the cloud metadata service.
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

from tools.conda import installed

KEY, SECRET = "tests-only", "tests-only-secret"
_START_SECONDS = 60


def client_environment(folder: Path) -> dict[str, str]:
    """Returns environment variables that restrict the client library to the test credentials."""
    return {
        "AWS_ACCESS_KEY_ID": KEY,
        "AWS_SECRET_ACCESS_KEY": SECRET,
        "AWS_EC2_METADATA_DISABLED": "true",
        "AWS_CONFIG_FILE": str(folder / "no-config"),
        "AWS_SHARED_CREDENTIALS_FILE": str(folder / "no-credentials"),
    }


@contextmanager
def use_test_credentials(folder: Path) -> Iterator[None]:
    """Applies `client_environment` to this process and its children, and removes all other AWS_* variables."""
    kept = {name: value for name, value in os.environ.items() if not name.startswith("AWS_")}
    with patch.dict(os.environ, {**kept, **client_environment(folder)}, clear=True):
        yield


@dataclass
class S3Server:
    """A running MinIO server."""

    endpoint: str
    process: subprocess.Popen[bytes]

    def bucket(self, name: str) -> str:
        """Creates a bucket and returns its name."""
        client = boto3.client("s3", endpoint_url=self.endpoint, region_name="us-east-1")
        client.create_bucket(Bucket=name)
        return name

    def place(self, path: str, **options: str) -> str:
        """Returns the s3:// URL of a path on this server. The path starts with the bucket."""
        return f"s3://{path}?" + "&".join(
            f"{name}={value}" for name, value in {"endpoint": self.endpoint, **options}.items()
        )


@contextmanager
def s3_server(folder: Path, **settings: str) -> Iterator[S3Server]:
    """Starts MinIO. Skips the test if MinIO is unavailable."""
    program = installed("minio-server") / "minio"
    folder.mkdir(parents=True, exist_ok=True)
    with use_test_credentials(folder):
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
    """Waits until MinIO logs its listen address, and returns that address."""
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
