"""Chart values that enable every feature."""

from __future__ import annotations

from typing import Any

EVERYTHING: dict[str, Any] = {
    "image": {"repository": "registry.example/raftkv", "tag": "1.2.3"},
    "imagePullSecrets": [{"name": "mine"}],
    "nameOverride": "store",
    "fullnameOverride": "store-operator",
    "commonLabels": {"team": "storage", "app.kubernetes.io/name": "not-mine"},
    "extraArgs": ["--log-level=debug"],
    "extraEnv": [{"name": "HTTPS_PROXY", "value": "http://proxy.example:3128"}],
    "podAnnotations": {"prometheus.io/scrape": "false", "linkerd.io/inject": "enabled"},
    "podLabels": {"azure.workload.identity/use": "true", "app.kubernetes.io/instance": "not-mine"},
    "podSecurityContext": {"fsGroup": 5},
    "securityContext": {"capabilities": {"drop": ["ALL"]}},
    "priorityClassName": "system-cluster-critical",
    "nodeSelector": {"disk": "fast"},
    "tolerations": [{"key": "dedicated", "operator": "Exists"}],
    "affinity": {"nodeAffinity": {}},
    "topologySpreadConstraints": [
        {"maxSkew": 1, "topologyKey": "kubernetes.io/hostname", "whenUnsatisfiable": "ScheduleAnyway"}
    ],
    "podMonitor": {"enabled": True, "interval": "15s", "labels": {"release": "prometheus"}, "etcd": True},
    "prometheusRule": {"enabled": True, "labels": {"release": "prometheus"}},
    "dashboards": {"enabled": True, "annotations": {"grafana_folder": "RaftKV"}},
    "networkPolicy": {"enabled": True, "from": [{"namespaceSelector": {}}]},
}
