{{- if .Values.crds.install }}
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: raftkvbackups.raftkv.dev
  annotations:
    helm.sh/resource-policy: keep
spec:
  group: raftkv.dev
  scope: Namespaced
  names:
    plural: raftkvbackups
    singular: raftkvbackup
    kind: RaftKVBackup
    listKind: RaftKVBackupList
    shortNames: [rkvb]
    categories: [raftkv]
  versions:
    - name: v1alpha1
      served: true
      storage: true
      subresources:
        status: {}
      additionalPrinterColumns:
        - {name: Cluster, type: string, jsonPath: .spec.cluster}
        - {name: Phase, type: string, jsonPath: .status.phase}
        - {name: Revision, type: integer, jsonPath: .status.revision}
        - {name: Size, type: string, jsonPath: .status.size}
        - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
        - {name: Place, type: string, jsonPath: .status.place, priority: 1}
        - {name: Message, type: string, jsonPath: .status.message, priority: 1}
      schema:
        openAPIV3Schema:
          description: One backup of a RaftKVCluster, opened before it counts.
          type: object
          required: [spec]
          x-kubernetes-validations:
            - rule: self.metadata.name.size() <= 63
              message: metadata.name must be at most 63 characters
          properties:
            apiVersion: {type: string}
            kind: {type: string}
            metadata: {type: object}
            spec:
              description: What is wished.
              type: object
              required: [cluster, to]
              properties:
                cluster:
                  description: The RaftKVCluster, in the same namespace. Cannot be changed.
                  type: string
                  minLength: 1
                  maxLength: 40
                  x-kubernetes-validations:
                    - rule: self == oldSelf
                      message: cluster cannot be changed
                to:
                  description: Where the file goes. Cannot be changed.
                  type: object
                  x-kubernetes-validations:
                    - rule: has(self.s3) != has(self.volume)
                      message: 'name exactly one place: s3 or volume'
                    - rule: self == oldSelf
                      message: to cannot be changed
                  properties:
                    volume:
                      description: A folder of a volume, by its claim in the same namespace.
                      type: object
                      required:
                        - claimName
                      properties:
                        claimName:
                          description: The PersistentVolumeClaim.
                          type: string
                          minLength: 1
                          maxLength: 253
                        path:
                          description: In the volume; without it, the volume itself.
                          type: string
                          maxLength: 255
                          pattern: ^[A-Za-z0-9_.=-]+(/[A-Za-z0-9_.=-]+)*$
                          x-kubernetes-validations:
                            - rule: '!self.contains(''..'')'
                              message: path must not have '..' in it
                    s3:
                      description: S3-compatible storage.
                      type: object
                      required:
                        - bucket
                      properties:
                        bucket:
                          description: It must be there.
                          type: string
                          maxLength: 63
                          pattern: ^[a-z0-9][a-z0-9.-]{1,61}[a-z0-9]$
                        path:
                          description: What the objects' names begin with.
                          type: string
                          maxLength: 255
                          pattern: ^[A-Za-z0-9_.=-]+(/[A-Za-z0-9_.=-]+)*$
                          x-kubernetes-validations:
                            - rule: '!self.contains(''..'')'
                              message: path must not have '..' in it
                        endpoint:
                          description: https://HOST:PORT of a server that is not AWS's.
                          type: string
                          maxLength: 253
                          pattern: ^https?://[A-Za-z0-9.:\[\]-]+/?$
                        region:
                          description: Without it, us-east-1.
                          type: string
                          maxLength: 63
                          pattern: ^[A-Za-z0-9-]+$
                        style:
                          description: Whether the bucket is named in the path or in the host's name.
                          type: string
                          enum:
                            - auto
                            - path
                            - virtual
                        secretName:
                          description: Secret with AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and perhaps AWS_SESSION_TOKEN. Without
                            it, the role of the machine.
                          type: string
                          minLength: 1
                          maxLength: 253
                        caSecretName:
                          description: Secret whose ca.crt has the authorities for the server's certificate.
                          type: string
                          minLength: 1
                          maxLength: 253
                deletionPolicy:
                  description: >-
                    Whether the file is kept (Retain) or deleted (Delete) when this object is deleted. If the file cannot be
                    deleted within 5 minutes, the object is removed and a BackupFileLeft Event names the file.
                  type: string
                  enum: [Retain, Delete]
                  default: Retain
                pinned:
                  description: >-
                    If true, the schedule's retention neither deletes nor counts this backup. It can still be deleted
                    manually. Defaults to false.
                  type: boolean
                allowIncomplete:
                  description: >-
                    If true, the backup does not wait for a ready member. Without a quorum it is taken from the most advanced
                    surviving member, and status.possiblyIncomplete is set. Defaults to false.
                  type: boolean
                reuseName:
                  description: >-
                    If true, a new backup is taken even if an earlier object with this name left a file, which is kept.
                    Otherwise the backup fails in that case. Defaults to false.
                  type: boolean
                deadline:
                  description: A backup that is not done so long after it was asked for has failed.
                  type: string
                  maxLength: 8
                  pattern: ^[1-9][0-9]{0,4}[smhd]$
                  default: 6h
                resources:
                  description: Of the pod that saves and opens. To open a backup takes as much memory as a member.
                  type: object
                  properties:
                    requests:
                      description: What it is sure to have.
                      type: object
                      maxProperties: 16
                      additionalProperties:
                        anyOf: [{type: integer}, {type: string}]
                        x-kubernetes-int-or-string: true
                    limits:
                      description: What it may use at most.
                      type: object
                      maxProperties: 16
                      additionalProperties:
                        anyOf: [{type: integer}, {type: string}]
                        x-kubernetes-int-or-string: true
            status:
              description: What is.
              type: object
              properties:
                observedGeneration: {description: The generation of the spec that all of this is about., type: integer, format: int64}
                phase: {description: 'Pending, Running, Completed, Failed or Deleting.', type: string}
                message: {description: The state in one sentence., type: string}
                place: {description: 'Where the file is: s3://BUCKET/PATH, or CLAIM:PATH in a volume.', type: string}
                revision: {description: The cluster's revision that it holds., type: integer, format: int64}
                size: {description: Of the file., type: string}
                sizeBytes: {description: Of the file., type: integer, format: int64}
                keys: {description: Keys at that revision., type: integer, format: int64}
                hash: {description: The HashKV result of a member restored from the file., type: integer, format: int64}
                possiblyIncomplete:
                  description: True if the member had no quorum, so that acknowledged writes may be missing.
                  type: boolean
                clusterID: {description: Id of the cluster that was backed up. Empty if the file was found by its name., type: string}
                searched: {description: True once a search has found no earlier file with this name., type: boolean}
                checkedFor: {description: The last value of the annotation raftkv.dev/check that was handled., type: string}
                fileSeenAt: {description: When a check last found the file., type: string, format: date-time}
                deletionStartedAt: {description: When the operator began to delete the file., type: string, format: date-time}
                startedAt: {description: When the first pod was seen., type: string, format: date-time}
                completedAt: {description: When it was saved and opened., type: string, format: date-time}
                failures: {description: Tries that have failed., type: integer, format: int32}
                failedPod: {description: The last pod that was counted as failed., type: string}
                nextTry: {description: No pod is started before., type: string, format: date-time}
                runsAs:
                  description: What the pods are started with; the file can be deleted with it when the cluster is gone.
                  type: object
                  properties:
                    image: {type: string}
                    helperPods: {type: object, x-kubernetes-preserve-unknown-fields: true}
                    imagePullSecrets:
                      type: array
                      items: {type: object, properties: {name: {type: string}}}
                    securityContext:
                      type: object
                      properties:
                        runAsUser: {type: integer, format: int64}
                        runAsGroup: {type: integer, format: int64}
                        fsGroup: {type: integer, format: int64}
                conditions:
                  description: For programs and for kubectl wait.
                  type: array
                  x-kubernetes-list-type: map
                  x-kubernetes-list-map-keys: [type]
                  items:
                    type: object
                    required: [type, status, lastTransitionTime, reason, message]
                    properties:
                      type: {type: string}
                      status: {type: string, enum: ["True", "False", Unknown]}
                      reason: {type: string}
                      message: {type: string}
                      observedGeneration: {type: integer, format: int64}
                      lastTransitionTime: {type: string, format: date-time}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: raftkvbackupschedules.raftkv.dev
  annotations:
    helm.sh/resource-policy: keep
spec:
  group: raftkv.dev
  scope: Namespaced
  names:
    plural: raftkvbackupschedules
    singular: raftkvbackupschedule
    kind: RaftKVBackupSchedule
    listKind: RaftKVBackupScheduleList
    shortNames: [rkvbs]
    categories: [raftkv]
  versions:
    - name: v1alpha1
      served: true
      storage: true
      subresources:
        status: {}
      additionalPrinterColumns:
        - {name: Cluster, type: string, jsonPath: .spec.cluster}
        - {name: Schedule, type: string, jsonPath: .spec.schedule}
        - {name: Suspend, type: boolean, jsonPath: .spec.suspend}
        - {name: Ready, type: string, jsonPath: '.status.conditions[?(@.type=="Ready")].status'}
        - {name: Backups, type: integer, jsonPath: .status.backups}
        - {name: Last, type: date, jsonPath: .status.lastSuccessfulTime}
        - {name: Revision, type: integer, jsonPath: .status.lastRevision}
        - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
        - {name: Drill, type: date, jsonPath: .status.restoreDrill.lastSuccessTime, priority: 1}
        - {name: Next, type: string, jsonPath: .status.nextScheduleTime, priority: 1}
        - {name: Message, type: string, jsonPath: .status.message, priority: 1}
      schema:
        openAPIV3Schema:
          description: Backups of a RaftKVCluster at certain times, an archive of its log, or both.
          type: object
          required: [spec]
          x-kubernetes-validations:
            - rule: self.metadata.name.size() <= 48
              message: metadata.name must be at most 48 characters
          properties:
            apiVersion: {type: string}
            kind: {type: string}
            metadata: {type: object}
            spec:
              description: What is wished.
              type: object
              required: [cluster, to]
              x-kubernetes-validations:
                - rule: has(self.schedule) || has(self.archive)
                  message: "say what is to be done: schedule, archive, or both"
              properties:
                cluster:
                  description: The RaftKVCluster, in the same namespace. Cannot be changed.
                  type: string
                  minLength: 1
                  maxLength: 40
                  x-kubernetes-validations:
                    - rule: self == oldSelf
                      message: cluster cannot be changed
                to:
                  description: Where backups and archive go.
                  type: object
                  x-kubernetes-validations:
                    - rule: has(self.s3) != has(self.volume)
                      message: 'name exactly one place: s3 or volume'
                  properties:
                    volume:
                      description: A folder of a volume, by its claim in the same namespace.
                      type: object
                      required:
                        - claimName
                      properties:
                        claimName:
                          description: The PersistentVolumeClaim.
                          type: string
                          minLength: 1
                          maxLength: 253
                        path:
                          description: In the volume; without it, the volume itself.
                          type: string
                          maxLength: 255
                          pattern: ^[A-Za-z0-9_.=-]+(/[A-Za-z0-9_.=-]+)*$
                          x-kubernetes-validations:
                            - rule: '!self.contains(''..'')'
                              message: path must not have '..' in it
                    s3:
                      description: S3-compatible storage.
                      type: object
                      required:
                        - bucket
                      properties:
                        bucket:
                          description: It must be there.
                          type: string
                          maxLength: 63
                          pattern: ^[a-z0-9][a-z0-9.-]{1,61}[a-z0-9]$
                        path:
                          description: What the objects' names begin with.
                          type: string
                          maxLength: 255
                          pattern: ^[A-Za-z0-9_.=-]+(/[A-Za-z0-9_.=-]+)*$
                          x-kubernetes-validations:
                            - rule: '!self.contains(''..'')'
                              message: path must not have '..' in it
                        endpoint:
                          description: https://HOST:PORT of a server that is not AWS's.
                          type: string
                          maxLength: 253
                          pattern: ^https?://[A-Za-z0-9.:\[\]-]+/?$
                        region:
                          description: Without it, us-east-1.
                          type: string
                          maxLength: 63
                          pattern: ^[A-Za-z0-9-]+$
                        style:
                          description: Whether the bucket is named in the path or in the host's name.
                          type: string
                          enum:
                            - auto
                            - path
                            - virtual
                        secretName:
                          description: Secret with AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and perhaps AWS_SESSION_TOKEN. Without
                            it, the role of the machine.
                          type: string
                          minLength: 1
                          maxLength: 253
                        caSecretName:
                          description: Secret whose ca.crt has the authorities for the server's certificate.
                          type: string
                          minLength: 1
                          maxLength: 253
                schedule:
                  description: When, in the words of cron, e.g. '0 2 * * *' or '@daily'.
                  type: string
                  maxLength: 100
                  pattern: ^(@(yearly|annually|monthly|weekly|daily|midnight|hourly)|[^ ]+( [^ ]+){4})$
                timeZone:
                  description: The time zone of schedule, e.g. Europe/Berlin.
                  type: string
                  minLength: 1
                  maxLength: 64
                  default: UTC
                suspend:
                  description: No backup is begun, and the archive stops.
                  type: boolean
                  default: false
                immediate:
                  description: The first backup is made as soon as there is the schedule.
                  type: boolean
                  default: false
                startingDeadline:
                  description: >-
                    A backup that could not begin so long after it was due is left out. Without it, the latest that was missed
                    is made up for, however late.
                  type: string
                  maxLength: 8
                  pattern: ^[1-9][0-9]{0,4}[smhd]$
                retention:
                  description: >-
                    Which backups are deleted, with their files. The newest completed backup of each cluster id, pinned
                    backups and backups that a cluster in this namespace waits to restore are kept.
                  type: object
                  default: {maxCount: 14}
                  properties:
                    maxCount:
                      description: Good backups that are kept at most.
                      type: integer
                      format: int32
                      minimum: 1
                      maximum: 1000
                      default: 14
                    maxAge:
                      description: Older ones go, e.g. 30d.
                      type: string
                      maxLength: 8
                      pattern: ^[1-9][0-9]{0,4}[smhd]$
                deadline:
                  description: A backup that is not done so long after it was due has failed.
                  type: string
                  maxLength: 8
                  pattern: ^[1-9][0-9]{0,4}[smhd]$
                  default: 6h
                resources:
                  description: Of the pod that saves and opens. To open a backup takes as much memory as a member.
                  type: object
                  properties:
                    requests:
                      description: What it is sure to have.
                      type: object
                      maxProperties: 16
                      additionalProperties:
                        anyOf: [{type: integer}, {type: string}]
                        x-kubernetes-int-or-string: true
                    limits:
                      description: What it may use at most.
                      type: object
                      maxProperties: 16
                      additionalProperties:
                        anyOf: [{type: integer}, {type: string}]
                        x-kubernetes-int-or-string: true
                archive:
                  description: >-
                    An archive of the log beside the backups, from which any moment can be restored (docs/point-in-time.md).
                  type: object
                  properties:
                    every:
                      description: How often new entries are stored.
                      type: string
                      maxLength: 8
                      pattern: ^[1-9][0-9]{0,4}[smhd]$
                      default: 5s
                    snapshotEvery:
                      description: The more often, the quicker is a restore.
                      type: string
                      maxLength: 8
                      pattern: ^[1-9][0-9]{0,4}[smhd]$
                      default: 1d
                    keep:
                      description: Each younger moment can be restored.
                      type: string
                      maxLength: 8
                      pattern: ^[1-9][0-9]{0,4}[smhd]$
                      default: 7d
                    drillEvery:
                      description: >-
                        Interval between restore drills, for example 1d. A drill restores the newest point of the archive into
                        scratch space and compares its hash with the cluster's. The schedule's backups are checked for missing
                        files at the same interval. If unset, there are no drills.
                      type: string
                      maxLength: 8
                      pattern: ^[1-9][0-9]{0,4}[smhd]$
                    resources:
                      description: >-
                        Resources of the archive's container. A drill needs as much memory as a member. If unset, the cluster's
                        spec.helperPods.resources applies.
                      type: object
                      properties:
                        requests:
                          description: Minimum resources.
                          type: object
                          maxProperties: 16
                          additionalProperties:
                            anyOf: [{type: integer}, {type: string}]
                            x-kubernetes-int-or-string: true
                        limits:
                          description: Maximum resources.
                          type: object
                          maxProperties: 16
                          additionalProperties:
                            anyOf: [{type: integer}, {type: string}]
                            x-kubernetes-int-or-string: true
            status:
              description: What is.
              type: object
              properties:
                observedGeneration: {description: The generation of the spec that all of this is about., type: integer, format: int64}
                message: {description: The state in one sentence., type: string}
                backups: {description: Good ones that are there., type: integer, format: int32}
                lastScheduleTime: {description: The moment that the last backup was due at., type: string, format: date-time}
                nextScheduleTime: {description: When the next one is due., type: string, format: date-time}
                lastSuccessfulTime: {description: When the last good one was done., type: string, format: date-time}
                lastBackup: {description: The name of the last good one., type: string}
                lastRevision: {description: The cluster's revision that it holds., type: integer, format: int64}
                restoreDrill:
                  description: The last successful restore drill. The condition RestoreVerified reports failures.
                  type: object
                  properties:
                    lastSuccessTime: {description: When the drill succeeded., type: string, format: date-time}
                    revision: {description: The revision that was restored and compared., type: integer, format: int64}
                    archive: {description: The archive that was restored., type: string}
                conditions:
                  description: For programs and for kubectl wait.
                  type: array
                  x-kubernetes-list-type: map
                  x-kubernetes-list-map-keys: [type]
                  items:
                    type: object
                    required: [type, status, lastTransitionTime, reason, message]
                    properties:
                      type: {type: string}
                      status: {type: string, enum: ["True", "False", Unknown]}
                      reason: {type: string}
                      message: {type: string}
                      observedGeneration: {type: integer, format: int64}
                      lastTransitionTime: {type: string, format: date-time}
{{- end }}
