"""`make clients`: the test suites of third-party etcd clients."""
