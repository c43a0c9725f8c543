# Known differences from the recorded server, each with its reason. ``label`` and ``field`` may contain ``*``.
# replay.py rejects entries for custom resources, StatefulSet immutability and RBAC.

- label: api v1 resources
  field: body.resources.componentstatuses
  reason: A deprecated view of etcd and the control plane's components, which the playground does not have.
- label: api v1 resources
  field: body.resources.pods/attach
  reason: Not served, so not announced. Pods are processes; attaching to them is not supported.
- label: api v1 resources
  field: body.resources.pods/exec
  reason: Not served, so not announced. Pods are processes of the user, who can look at them directly.
- label: api v1 resources
  field: body.resources.pods/portforward
  reason: Not served, so not announced. Pods have loopback addresses that can be reached directly.
- label: api v1 resources
  field: body.resources.pods/ephemeralcontainers
  reason: Not served, so not announced. Debug containers need an image, and the playground has none.
- label: api v1 resources
  field: body.resources.pods/resize
  reason: Not served, so not announced. Processes have no resource limits that could be resized.

- label: openapi v3 of group
  field: body.components.schemas.io.k8s.apimachinery.pkg.apis.meta.v1.DeleteOptions.x-kubernetes-group-version-kind*
  reason: The list has the groups and versions that the server has; the playground has fewer.

- label: pod *
  field: body.spec.volumes[0].projected.sources[3]
  reason: >-
    The recorded server adds a CA bundle of its distribution (openshift-service-ca.crt) to the token volume; plain
    Kubernetes does not.
- label: sts pods
  field: body.items[0].spec.volumes[1].projected.sources[3]
  reason: >-
    The recorded server adds a CA bundle of its distribution (openshift-service-ca.crt) to the token volume; plain
    Kubernetes does not.
- label: pod change command
  field: body.message
  reason: The recorded message ends with a diff of the server's internal Go structures.
- label: pod change command
  field: body.details.causes[0].message
  reason: The recorded message ends with a diff of the server's internal Go structures.

- label: sts get
  field: body.metadata.managedFields[0].manager
  reason: The playground runs all controllers in one process under one name, not kube-controller-manager and kube-scheduler.
- label: sts pods
  field: body.items[0].metadata.managedFields[*].manager
  reason: The playground runs all controllers in one process under one name, not kube-controller-manager and kube-scheduler.
- label: sts pvcs
  field: body.items[0].metadata.managedFields[0].manager
  reason: The playground runs all controllers in one process under one name, not kube-controller-manager and kube-scheduler.
- label: sts revisions
  field: body.items[0].metadata.managedFields[0].manager
  reason: The playground runs all controllers in one process under one name, not kube-controller-manager and kube-scheduler.
- label: sts strategic image
  field: body.metadata.managedFields[0].manager
  reason: The playground runs all controllers in one process under one name, not kube-controller-manager and kube-scheduler.
- label: sts after template change
  field: body.metadata.managedFields[0].manager
  reason: The playground runs all controllers in one process under one name, not kube-controller-manager and kube-scheduler.
- label: sts strategic env merge
  field: body.metadata.managedFields[0].manager
  reason: The playground runs all controllers in one process under one name, not kube-controller-manager and kube-scheduler.
- label: sts strategic env delete
  field: body.metadata.managedFields[0].manager
  reason: The playground runs all controllers in one process under one name, not kube-controller-manager and kube-scheduler.
- label: sts scaled
  field: body.metadata.managedFields[0].manager
  reason: The playground runs all controllers in one process under one name, not kube-controller-manager and kube-scheduler.
- label: sts table
  field: body.rows[0].object.metadata.managedFields[0].manager
  reason: The playground runs all controllers in one process under one name, not kube-controller-manager and kube-scheduler.
- label: pod pending
  field: body.metadata.managedFields[0].manager
  reason: The playground runs all controllers in one process under one name, not kube-controller-manager and kube-scheduler.
- label: pod table
  field: body.rows[*].object.metadata.managedFields[*].manager
  reason: The playground runs all controllers in one process under one name, not kube-controller-manager and kube-scheduler.
- label: pod delete pending
  field: body.metadata.managedFields[0].manager
  reason: The playground runs all controllers in one process under one name, not kube-controller-manager and kube-scheduler.
- label: pdb get
  field: body.metadata.managedFields[0].manager
  reason: The playground runs all controllers in one process under one name, not kube-controller-manager and kube-scheduler.

- label: sts pvcs
  field: body.items[0].spec.storageClassName
  reason: The playground has a default StorageClass, the recorded cluster had none.

- label: sts strategic env delete
  field: body.status.observedGeneration
  reason: >-
    The request follows the one before it at once. The recorded controller had not observed that one's generation yet; the
    playground's may have. Which of the two happens is a race on either server.
