"""The playground's Kubernetes API server. Start it with ``server.serve``. Clients access it only over HTTPS.

A request passes through these modules in order:

1. ``server``: listens and manages credentials.
2. ``api``: authenticates, authorizes and routes the request.
3. ``resources`` (the steps of every write), ``watching`` (list and watch), ``subresources``, ``reviews`` or ``proxy``.
4. ``store``: holds the objects.

Kind-specific behaviour is in ``kinds`` (the data model), ``builtins`` and ``strategies`` (built-in kinds), and ``crd``
(custom resources). ``schema`` describes the structure of values. ``fields`` tracks which manager owns each field.
"""
