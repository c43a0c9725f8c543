"""Applies log entries in slices, and completes their results as a member does."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from raftkv_node.store.apply.deferred import DeferredMessage, DeferredRange
from raftkv_node.store.apply.state_machine import ApplyResult
from raftkv_node.store.reads.cold import ColdRead
from raftkv_node.store.store import Store

from tests.support.store.driver import TERM, batch_of


def slices(store: Store, *requests: Any) -> Iterator[ApplyResult]:
    """Applies one entry with a pause at every opportunity, and yields the result of each slice."""
    yield store.apply(store.applied_index + 1, TERM, batch_of(*requests), must_pause=lambda: True)
    while store.paused:
        yield store.resume()


def start_deferred(store: Store, result: ApplyResult) -> list[Any]:
    assert result.results is not None
    deferred_types = (DeferredRange, DeferredMessage)
    return [store.start_deferred(item) if isinstance(item, deferred_types) else item for item in result.results]


def finish(results: list[Any]) -> list[Any]:
    return [item.run() if isinstance(item, ColdRead) else item for item in results]
