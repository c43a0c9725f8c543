"""Labels the pods of a reconciled cluster with the current revision of their StatefulSets.

Some template changes need no restart, such as pinning a member to the host on which it already runs. Kubernetes would
count those pods as outdated indefinitely, and the common alert KubeStatefulSetUpdateNotRolledOut would fire. The
operator itself never reads the label.
"""

from __future__ import annotations

import logging
from typing import Final

from raftkv_operator.observe.interfaces import PODS, Kube, KubeError
from raftkv_operator.observe.object_views import controller_uid
from raftkv_operator.observe.reader import Objects

log = logging.getLogger(__name__)
LABEL_REVISION: Final = "controller-revision-hash"


async def label_as_current(kube: Kube, objects: Objects) -> None:
    """Updates the revision label of each pod. A failure is only logged, because the cluster does not depend on it."""
    revisions = {raw["metadata"]["uid"]: (raw.get("status") or {}).get("updateRevision") for raw in objects.sets}
    for pod in objects.pods:
        meta, revision = pod["metadata"], revisions.get(controller_uid(pod))
        if revision and meta["labels"].get(LABEL_REVISION) != revision:
            patch = {"metadata": {"uid": meta["uid"], "labels": {LABEL_REVISION: revision}}}
            try:
                await kube.merge(PODS, meta["namespace"], meta["name"], patch)
            except KubeError as error:
                log.warning("%s/%s: cannot update the pod's revision label: %s", meta["namespace"], meta["name"], error)
