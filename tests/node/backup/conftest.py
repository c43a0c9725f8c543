"""Fixtures of the backup tests: isolated credentials and a real S3-compatible server."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.support.backup.s3_server import S3Server, s3_server, use_test_credentials


@pytest.fixture(autouse=True)
def _no_credentials_of_the_host(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """Prevents tests from using the host's credentials or requesting credentials from a cloud provider."""
    with use_test_credentials(tmp_path_factory.getbasetemp()):
        yield


@pytest.fixture(scope="module")
def s3(tmp_path_factory: pytest.TempPathFactory) -> Iterator[S3Server]:
    """An S3-compatible server that the tests of one module share."""
    with s3_server(tmp_path_factory.mktemp("s3")) as server:
        yield server
