# Three members, each with its log buffer in a folder of its host. For trying things out: on an ordinary file system an
# acknowledged write survives the node's process only (minimumDurability: process), and deleting the cluster deletes its
# data. With persistent memory behind the path, say `power`; without any, leave logBuffer out: every batch is then
# flushed to disk.
apiVersion: raftkv.dev/v1alpha1
kind: RaftKVCluster
metadata:
  name: demo
spec:
  replicas: 3
  version: 0.3.0
  consensus:
    maxVoters: 5
    promoteAfter: 30s
  logBuffer:
    medium: PersistentMemory
    size: 64Mi
    minimumDurability: process
    source:
      hostPath:
        path: /mnt/pmem0/raftkv
  storage:
    size: 1Gi
    retentionPolicy:
      whenDeleted: Delete
      whenScaled: Delete
  scheduling:
    antiAffinity: Preferred
