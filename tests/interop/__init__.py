"""Does RaftKV work with the software that was written for etcd and Kubernetes?"""
