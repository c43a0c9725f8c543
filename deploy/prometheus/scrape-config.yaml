# Prometheus scrape jobs that discover RaftKV's pods through the Kubernetes API. Add them under `scrape_configs:`. If
# Prometheus runs outside Kubernetes, add api_server, TLS settings and credentials to each kubernetes_sd_configs.
- job_name: raftkv
  kubernetes_sd_configs:
    - role: pod
  relabel_configs:
    # Keep the port named "metrics" of pods that have the cluster label. These are the members.
    - source_labels: [__meta_kubernetes_pod_label_raftkv_dev_cluster, __meta_kubernetes_pod_container_port_name]
      regex: .+;metrics
      action: keep
    - source_labels: [__meta_kubernetes_pod_label_raftkv_dev_cluster]
      target_label: cluster
    - source_labels: [__meta_kubernetes_namespace]
      target_label: namespace
    - source_labels: [__meta_kubernetes_pod_name]
      target_label: pod
    - source_labels: [__meta_kubernetes_pod_node_name]
      target_label: node

# Optional job for alerts and dashboards that were written for etcd, such as the etcd mixin. It scrapes the members a
# second time, with each cluster as a job named etcd-NAMESPACE/CLUSTER. The only target labels are job and instance,
# because those rules aggregate over them. If your rules read the cluster name from a label other than `job`, set their
# clusterLabel.
- job_name: etcd
  kubernetes_sd_configs:
    - role: pod
  relabel_configs:
    - source_labels: [__meta_kubernetes_pod_label_raftkv_dev_cluster, __meta_kubernetes_pod_container_port_name]
      regex: .+;metrics
      action: keep
    - source_labels: [__meta_kubernetes_namespace, __meta_kubernetes_pod_label_raftkv_dev_cluster]
      separator: /
      regex: (.+)
      replacement: etcd-$1
      target_label: job
  metric_relabel_configs:
    # Drop RaftKV's own series. The raftkv job already has them, and dashboards and alerts would count them twice.
    - source_labels: [__name__]
      regex: (raftkv|adr|raft)_.+
      action: drop

- job_name: raftkv-operator
  kubernetes_sd_configs:
    - role: pod
  relabel_configs:
    # Keep the port named "http" of the operator's pods, as labelled by the chart or by deploy/operator.yaml.
    - source_labels: [__meta_kubernetes_pod_label_app_kubernetes_io_name, __meta_kubernetes_pod_container_port_name]
      regex: raftkv-operator;http
      action: keep
    - source_labels: [__meta_kubernetes_namespace]
      target_label: namespace
    - source_labels: [__meta_kubernetes_pod_name]
      target_label: pod

- job_name: raftkv-backup
  kubernetes_sd_configs:
    - role: pod
  relabel_configs:
    # Keep the port named "metrics" of `raftkv archive` and `raftkv follow` pods. Their instance label names the
    # cluster.
    - source_labels: [__meta_kubernetes_pod_label_app_kubernetes_io_name, __meta_kubernetes_pod_container_port_name]
      regex: raftkv-(archive|follow);metrics
      action: keep
    - source_labels: [__meta_kubernetes_pod_label_app_kubernetes_io_instance]
      target_label: cluster
    - source_labels: [__meta_kubernetes_namespace]
      target_label: namespace
    - source_labels: [__meta_kubernetes_pod_name]
      target_label: pod
