# Five voters on hosts with persistent memory mounted (ext4 or xfs, dax=always) at /mnt/pmem0, one member per host.
# The directory must exist on each host and belong to user 65532.
# The cluster requires TLS and passwords, admits only the pods labelled app=shop, and is backed up to S3.
# Before you apply this file, set the storage class and the bucket (twice), and create the Secret orders-backup.
apiVersion: raftkv.dev/v1alpha1
kind: RaftKVCluster
metadata:
  name: orders
spec:
  replicas: 5
  version: 0.9.0
  auth:                             # the Secret orders-user-shop holds the application's credentials
    enabled: true                   # without it, server-side apply cannot remove the last user and role
    roles:
      - name: shop
        permissions:
          - prefix: shop/
    users:
      - {name: shop, roles: [shop]}
  networkPolicy:
    clients:
      - podSelector: {matchLabels: {app: shop}}
    metrics:
      - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}
  helperPods:
    resources:                      # verifying a backup takes as much memory as a member
      requests: {cpu: 100m, memory: 512Mi}
      limits: {memory: 2Gi}
  bootstrap:
    restore:                        # after a disaster, restores the newest data of the schedule below
      allowEmpty: true              # on the first day, starts empty
      from:
        s3: {bucket: example-backups, path: raftkv/orders, region: eu-central-1, secretName: orders-backup}
  consensus:
    maxVoters: 5
    promoteAfter: 30s
    heartbeatInterval: 100ms
    electionTimeout: 1s
  logBuffer:
    medium: PersistentMemory
    size: 64Mi
    minimumDurability: power
    drain:
      interval: 100ms
      size: 8Mi
    source:
      hostPath:
        path: /mnt/pmem0/raftkv
  storage:
    size: 20Gi
    storageClassName: fast
    retentionPolicy:
      whenDeleted: Retain
      whenScaled: Delete
  nodeLossPolicy:
    replaceAfter: 10m
  resources:
    requests: {cpu: "1", memory: 2Gi}
    limits: {memory: 2Gi}
  scheduling:
    antiAffinity: Required
    priorityClassName: raftkv-members
    nodeSelector:
      raftkv.dev/pmem: "true"
---
apiVersion: raftkv.dev/v1alpha1
kind: RaftKVBackupSchedule
metadata:
  name: orders
spec:
  cluster: orders
  schedule: "0 2 * * *"
  to:
    s3:
      bucket: example-backups
      path: raftkv
      region: eu-central-1
      secretName: orders-backup     # AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY; docs/pods.md shows cloud identities
  archive: {}                       # also store the log, for point-in-time recovery
---
# Preemption can ignore the disruption budget, so a workload with a higher priority could stop all members at once.
# This object is cluster-scoped. Several RaftKV clusters can share it.
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata:
  name: raftkv-members
value: 1000000000                   # the maximum outside Kubernetes' own classes
description: Members of RaftKV clusters
