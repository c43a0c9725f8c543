"""``raftkv bench``: a benchmark for any server of the etcd v3 API, with accurate latency measurement.

The clients run in the native engine (``_engine.Load``), which works with request templates and protobuf field numbers
and has no knowledge of etcd. This package supplies the etcd-specific parts. :mod:`templates` converts protobuf messages
into templates, :mod:`workloads` defines the requests of each workload, :mod:`runner` runs and monitors a workload, and
:mod:`report` formats the results.
"""
