"""Live migrations between etcd and RaftKV."""
