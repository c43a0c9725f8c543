"""`make etcd-e2e`: etcd's own end-to-end tests."""
