# Argo CD's health check for RaftKVCluster, as a patch for its ConfigMap:
#   kubectl patch configmap argocd-cm --namespace argocd --type merge --patch-file deploy/argocd/health.yaml
data:
  resource.customizations.health.raftkv.dev_RaftKVCluster: |
    local status = obj.status
    if status == nil or status.observedGeneration ~= obj.metadata.generation then
      return {status = "Progressing", message = "Waiting for the operator to observe the current spec"}
    end

    local conditions = {}
    for _, condition in ipairs(status.conditions or {}) do
      conditions[condition.type] = condition
    end
    local ready, available = conditions.Ready or {}, conditions.Available or {}

    local health = "Progressing"
    if available.reason == "QuorumLost" or status.phase == "Stalled" or ready.reason == "ReconcileError" then
      health = "Degraded"
    elseif status.phase == "Paused" or status.phase == "Hibernated" then
      health = "Suspended"
    elseif ready.status == "True" then
      health = "Healthy"
    elseif (conditions.Degraded or {}).status == "True" and status.phase ~= "Bootstrapping"
        and status.phase ~= "Scaling" and status.phase ~= "Updating" and status.phase ~= "Waking" then
      -- Members are also unready during planned work. Reporting that as Degraded would fail the sync that caused it.
      health = "Degraded"
    end
    return {status = health, message = status.message or ""}
