"""The playground's controllers, which replace kube-controller-manager and kube-scheduler.

Theory of operation
-------------------
Every controller is level-triggered. When an informer reports a change that affects an object, the controller adds the
object's key to a work queue (``runtime``). When the key is dequeued, the controller reconciles the object's entire
state.

Non-trivial decisions are pure functions of the observed objects (``statefulset.plan``, ``scheduling.choose``,
``services.endpoints_of``, ``garbage.judge``). They return values, such as a list of ``actions``, so they can be tested
without an API server. If an action fails, the key is requeued with exponential backoff. No state exists only in memory,
so the controller process can be killed at any point.

Controllers are grouped into modules by subject. ``manager`` runs them all in one process with one token.
"""
