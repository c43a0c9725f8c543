"""``kubectl raftkv``: a kubectl plugin that inspects clusters and requests operations from the operator.

The plugin is an ordinary Kubernetes API client with the caller's permissions. It reads objects and edits the custom
resource. Pods, PersistentVolumeClaims and members are changed only by the operator.

``client`` is the only module that connects to the API. The following modules are pure. ``document`` combines a cluster's
objects into one status document, and ``text`` renders that document. ``edits`` computes each patch and describes its
effect. ``bundle`` removes sensitive data from objects for a bug report.
"""
