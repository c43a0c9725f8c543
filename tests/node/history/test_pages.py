"""The shared pager returns every key once, and its cost for etcd is linear in the number of keys."""

import random
from bisect import bisect_left

import pytest
from raftkv_node.follow.comparison import compare_keys
from raftkv_node.history.cluster import Cluster
from raftkv_node.history.selection import Selection
from raftkv_node.pb.rpc_pb2 import RangeRequest, RangeResponse
from raftkv_node.remote import pages
from raftkv_node.remote.client import RemoteError
from raftkv_node.remote.failures import RESPONSE_TOO_LARGE

PAGE_KEYS = 100
LAYOUTS = {
    "decimal": lambda rng, number: b"/key/%08d" % number,
    "binary": lambda rng, number: b"/" + rng.randbytes(16),
    "hexadecimal": lambda rng, number: b"/sessions/%032x" % rng.getrandbits(128),
    "long prefix": lambda rng, number: b"/" + b"p" * 300 + b"%d" % number,
    "namespaces": lambda rng, number: b"/registry/pods/team-%d/web-%08x" % (number // 300, rng.getrandbits(32)),
    "skewed": lambda rng, number: b"/%d/items/%d" % (rng.paretovariate(1), number),
}


class Etcd:
    """A `Remote` that counts the keys which etcd visits: all keys of the requested range, whatever the limit."""

    def __init__(self, keys, value_of=lambda key: b""):
        self.keys, self.value_of = sorted(set(keys)), value_of
        self.visited_keys = self.requests = 0

    def call(self, _stub, _rpc, request, _seconds):
        assert request.range_end in (b"", b"\0") or request.key < request.range_end
        first = bisect_left(self.keys, request.key)
        end = request.range_end or request.key + b"\0"
        count = (len(self.keys) if end == b"\0" else bisect_left(self.keys, end)) - first
        self.visited_keys += count
        self.requests += 1
        kvs = [
            {"key": key, "value": self.value_of(key)} for key in self.keys[first : first + min(count, request.limit)]
        ]
        response = RangeResponse(kvs=kvs, count=count, more=count > len(kvs))
        if len(kvs) > 1 and response.ByteSize() > pages.MAX_PAGE_BYTES:
            raise RemoteError(RESPONSE_TOO_LARGE[0])
        return response

    def limited(self, _max_bytes):
        return self

    def close(self):
        pass


@pytest.fixture(autouse=True)
def small_pages(monkeypatch):
    monkeypatch.setattr(pages, "WINDOW_KEYS", pages.WINDOW_KEYS * PAGE_KEYS // pages.MAX_PAGE_KEYS)
    monkeypatch.setattr(pages, "MAX_PAGE_KEYS", PAGE_KEYS)


def etcd_with(layout, count):
    rng = random.Random(1)
    return Etcd(LAYOUTS[layout](rng, number) for number in range(count))


def read(etcd, key=b"\0", range_end=b"\0"):
    return list(pages.read_pages(etcd, RangeRequest(key=key, range_end=range_end), 1))


@pytest.mark.parametrize("count", [5_000, 50_000])
@pytest.mark.parametrize("layout", LAYOUTS)
def test_etcd_visits_each_key_a_constant_number_of_times(layout, count):
    """With the real end in every request, etcd would visit each key 25 and 250 times."""
    etcd = etcd_with(layout, count)
    assert [found.key for found in Cluster(etcd, Selection([b"/"])).read(1)] == etcd.keys
    assert etcd.visited_keys <= 15 * count
    assert etcd.requests <= 4 * count // PAGE_KEYS


def test_the_comparison_of_a_cutover_visits_each_key_a_constant_number_of_times():
    source, replica = etcd_with("decimal", 20_000), etcd_with("decimal", 20_000)
    assert compare_keys(source, replica, 1) == 20_000
    assert source.visited_keys <= 15 * 20_000


@pytest.mark.parametrize("seed", range(30))
def test_the_windows_cover_exactly_the_requested_range(monkeypatch, seed):
    """The keys have zero bytes and 0xff at their ends, and some differ only beyond the precision of a window."""
    for name, value in (("MAX_PAGE_KEYS", 2), ("WINDOW_KEYS", 2), ("_PRECISION_BYTES", 4)):
        monkeypatch.setattr(pages, name, value)
    rng = random.Random(seed)
    etcd = Etcd(bytes(rng.choices(b"\0\1a\xff", k=rng.randint(1, 7))) for _ in range(300))
    first, end = sorted(rng.sample(etcd.keys, 2))
    assert [kv.key for page in read(etcd) for kv in page.kvs] == etcd.keys
    assert [kv.key for page in read(etcd, first, end) for kv in page.kvs] == [k for k in etcd.keys if first <= k < end]


def test_pages_stay_bounded_in_bytes_when_large_values_follow_small_values(monkeypatch):
    monkeypatch.setattr(pages, "PAGE_BYTES", 10_000)
    monkeypatch.setattr(pages, "MAX_PAGE_BYTES", 40_000)
    etcd = Etcd((b"%04d" % number for number in range(2000)), lambda key: bytes(3000 if key >= b"1000" else 0))
    found = read(etcd)
    assert [kv.key for page in found for kv in page.kvs] == etcd.keys
    assert max(page.ByteSize() for page in found if page.kvs and page.kvs[0].key > b"1020") <= 10_000
