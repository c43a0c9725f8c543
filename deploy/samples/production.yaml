# Five voters on hosts with persistent memory mounted (ext4 or xfs, dax=always) at /mnt/pmem0, one member per host.
# The folder must exist on each of them and belong to user 65532.
apiVersion: raftkv.dev/v1alpha1
kind: RaftKVCluster
metadata:
  name: orders
spec:
  replicas: 5
  version: 0.3.0
  tls: {}                           # members and clients; docs/connect.md says how applications connect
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
    nodeSelector:
      raftkv.dev/pmem: "true"
