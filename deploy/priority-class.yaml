# Preemption can ignore the disruption budget, so a workload with a higher priority could stop all members at once.
# All RaftKV clusters can share this class. Keep it out of their manifests, because no member's pod can be created again
# once it is deleted.
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata:
  name: raftkv-members
value: 1000000000                   # the maximum outside Kubernetes' own classes
description: Members of RaftKV clusters
