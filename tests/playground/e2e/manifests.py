"""Manifests that the tests apply."""

from __future__ import annotations

from typing import Any

Object = dict[str, Any]


def app_container(*args: str, **more: Any) -> Object:
    """A container of the test image, ready when it serves."""
    fields = {"POD_NAME": "metadata.name", "NODE_NAME": "spec.nodeName"}
    env = [{"name": name, "valueFrom": {"fieldRef": {"fieldPath": path}}} for name, path in fields.items()]
    return {
        "name": "app",
        "image": "registry.example/team/app:1",
        "args": ["--listen=0.0.0.0:8080", *args],
        "env": env,
        "ports": [{"name": "http", "containerPort": 8080}],
        "readinessProbe": {"httpGet": {"path": "/readyz", "port": "http"}, "periodSeconds": 1, "failureThreshold": 1},
        **more,
    }


def app_stateful_set(name: str, replicas: int, image: str = "app:1", **spec: Any) -> Object:
    container = app_container(
        "--file=/data/starts",
        "--ring=/ring",
        image=image,
        volumeMounts=[{"name": "data", "mountPath": "/data"}, {"name": "ring", "mountPath": "/ring"}],
    )
    template = {
        "metadata": {"labels": {"app": name}},
        "spec": {
            "terminationGracePeriodSeconds": 5,
            "containers": [container],
            "volumes": [{"name": "ring", "hostPath": {"path": "/mnt/pmem0/raftkv", "type": "Directory"}}],
        },
    }
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    return {
        "apiVersion": "apps/v1",
        "kind": "StatefulSet",
        "metadata": {"name": name},
        "spec": {
            "replicas": replicas,
            "serviceName": name,
            "selector": {"matchLabels": {"app": name}},
            "template": template,
            "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim}],
            **spec,
        },
    }
