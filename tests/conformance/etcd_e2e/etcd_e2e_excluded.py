"""The end-to-end tests of etcd that `make etcd-e2e` leaves out, by reason. Names may contain wildcards."""

EXCLUDED: dict[str, tuple[str, ...]] = {
    "tests the v2 API, which RaftKV does not serve": ("TestCtlV2*", "TestV2*"),
}
