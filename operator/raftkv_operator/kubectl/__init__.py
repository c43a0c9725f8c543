"""``kubectl raftkv``: a kubectl plugin that inspects clusters and requests operations from the operator.

The plugin is an ordinary Kubernetes API client with the caller's permissions. It reads objects and edits the custom
resource. Pods, PersistentVolumeClaims and members are changed only by the operator.

``api_client`` is the only module that connects to the API. The following modules are pure. ``status_document`` combines
a cluster's objects into one document, and ``status_text`` renders that document. ``edits`` computes each patch and
describes its effect. ``redaction`` removes sensitive data from objects for a bug report.
"""
