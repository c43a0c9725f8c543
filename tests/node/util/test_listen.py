"""The `--listen` address on which long-running commands serve metrics."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from raftkv_node.backup.archive import cli as archive
from raftkv_node.config.errors import EXIT_USAGE
from raftkv_node.follow import cli as follow
from raftkv_node.util.listen import listen_address


@pytest.mark.parametrize("main", [archive.main, follow.main])
@pytest.mark.parametrize("listen", ["9180", "host:", ":99999"])
def test_invalid_listen_address_is_a_usage_error(
    main: Callable[[list[str]], int], listen: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main([f"--listen={listen}"]) == EXIT_USAGE
    assert f"{listen!r} is not HOST:PORT" in capsys.readouterr().err


def test_empty_host_listens_on_all_addresses() -> None:
    assert [listen_address(one) for one in (":1", "a:2", "[::1]:3")] == [("0.0.0.0", 1), ("a", 2), ("::1", 3)]
