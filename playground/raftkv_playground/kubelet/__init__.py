"""Kubelets that run pods as local processes, with several nodes in one process tree.

Theory of operation
-------------------
A pod that is bound to a playground node gets its own loopback address, a directory for each volume, and one process per
container. Each process runs in its own session and has a parent-death signal. There is no container runtime and no
mount namespace, so a container *sees the host's file system*. ``rewrite`` replaces the mount paths in its arguments and
environment with the corresponding host directories. Only images on an allowlist can run (``images``), because otherwise
any user who can create pods could run any binary.

The modules are:

* ``worker``: manages the lifecycle of one pod.
* ``plan`` (pure): converts a pod spec to command lines and environments.
* ``status`` (pure): computes the pod status from the container states.
* ``volumes``: provides the volume directories.
* ``process``: starts and stops processes.
* ``probes``: runs probes.
* ``logs`` and ``server``: store and serve container output.
* ``endpoints`` (pure): selects the pods behind a Service.
* ``resolve``: maintains the hosts files that pods use for name resolution.
* ``proxy``: forwards connections from Service addresses to ready endpoints.
* ``node``: maintains the Node object.
"""
