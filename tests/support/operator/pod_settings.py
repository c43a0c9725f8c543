"""Sample values for the pod settings of a spec."""

from raftkv_operator.api import constants

ZONES = [{"matchExpressions": [{"key": "zone", "operator": "In", "values": [zone]}]} for zone in "ab"]
REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"
PREFERRED = {"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 5, "preference": ZONES[0]}]}
AFFINITY = {REQUIRED: {"nodeSelectorTerms": ZONES}, **PREFERRED}
ENV = [{"name": "HTTPS_PROXY", "value": "http://proxy"}, {"name": "TMPDIR", "value": "/x"}]
TOLERATIONS = [{"key": "dedicated", "operator": "Exists"}]
HELPER_PODS = {
    "serviceAccountName": "backup",
    "labels": {"sidecar.istio.io/inject": "false", constants.LABEL_MANAGED_BY: "someone"},
    "annotations": {"linkerd.io/inject": "disabled"},
    "resources": {"limits": {"cpu": "1", "memory": "1Gi"}},
    "tolerations": TOLERATIONS,
}
