{{- /* Generated from deploy/crd-backups.yaml by `make generate`. Do not edit. */}}
{{- if .Values.crds.install }}
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: raftkvbackups.raftkv.dev
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    kustomize.toolkit.fluxcd.io/prune: disabled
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
          description: >-
            RaftKVBackup is a single backup of a RaftKVCluster. The backup is verified before it is marked as completed.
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
              description: Cluster to back up and destination of the backup.
              type: object
              required: [cluster, to]
              x-kubernetes-validations:
                - rule: >-
                    !has(oldSelf.pinned) || !oldSelf.pinned || has(self.pinned)
                  message: >-
                    pinned cannot be removed, because the schedule's retention could delete the backup. Keep it, or set
                    pinned: false
              properties:
                cluster:
                  description: Name of the RaftKVCluster to back up, in the same namespace. Cannot be changed.
                  type: string
                  minLength: 1
                  maxLength: 40
                  x-kubernetes-validations:
                    - rule: self == oldSelf
                      message: spec.cluster cannot be changed
                to:
                  description: Destination of the backup file. Set either s3 or volume. Cannot be changed.
                  type: object
                  x-kubernetes-validations:
                    - rule: has(self.s3) != has(self.volume)
                      message: 'exactly one of s3 and volume must be set'
                    - rule: self == oldSelf
                      message: spec.to cannot be changed
                  properties:
                    encryption:
                      description: Keys that encrypt and decrypt the files. If unset, new files are plaintext.
                      type: object
                      required: [secretName]
                      properties:
                        secretName:
                          description: >-
                            Name of a Secret whose keys.txt key holds age private keys, one per line. The first
                            key encrypts, and all keys decrypt.
                          type: string
                          minLength: 1
                          maxLength: 253
                        encryptTo:
                          description: >-
                            Key uses the Secret's keys.txt, and applies if unset. Recipients uses only the age public
                            keys in its recipients.txt. KeyAndRecipients uses both. A restore ignores this field.
                          type: string
                          enum: [Key, Recipients, KeyAndRecipients]
                    compress:
                      description: >-
                        If true, new snapshots are compressed with zstd. A restore detects compression
                        without this field.
                      type: boolean
                    volume:
                      description: Directory on a PersistentVolumeClaim in the same namespace.
                      type: object
                      required:
                        - claimName
                      properties:
                        claimName:
                          description: Name of the PersistentVolumeClaim.
                          type: string
                          minLength: 1
                          maxLength: 253
                        path:
                          description: Path within the volume. Defaults to the volume's root.
                          type: string
                          maxLength: 255
                          pattern: ^[A-Za-z0-9_.=-]+(/[A-Za-z0-9_.=-]+)*$
                          x-kubernetes-validations:
                            - rule: '!self.contains(''..'')'
                              message: path must not contain '..'
                    s3:
                      description: Location in S3-compatible object storage.
                      type: object
                      required:
                        - bucket
                      properties:
                        bucket:
                          description: Name of the bucket, which must already exist.
                          type: string
                          maxLength: 63
                          pattern: ^[a-z0-9][a-z0-9.-]{1,61}[a-z0-9]$
                        path:
                          description: Path within the bucket, which prefixes the object keys.
                          type: string
                          maxLength: 255
                          pattern: ^[A-Za-z0-9_.=-]+(/[A-Za-z0-9_.=-]+)*$
                          x-kubernetes-validations:
                            - rule: '!self.contains(''..'')'
                              message: path must not contain '..'
                        endpoint:
                          description: URL of the S3 server, as https://HOST:PORT. If unset, AWS S3 is used.
                          type: string
                          maxLength: 253
                          pattern: ^https?://[A-Za-z0-9.:\[\]-]+/?$
                        region:
                          description: Region of the bucket. Defaults to us-east-1.
                          type: string
                          maxLength: 63
                          pattern: ^[A-Za-z0-9-]+$
                        style:
                          description: >-
                            Whether the bucket name is in the URL's path (path) or hostname (virtual). Defaults to auto.
                          type: string
                          enum:
                            - auto
                            - path
                            - virtual
                        secretName:
                          description: >-
                            Name of a Secret with AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and optionally
                            AWS_SESSION_TOKEN. If unset, the cloud identity of the pod or its node is used.
                          type: string
                          minLength: 1
                          maxLength: 253
                        caSecretName:
                          description: >-
                            Name of a Secret whose ca.crt key holds the CA certificates that verify the S3 server.
                          type: string
                          minLength: 1
                          maxLength: 253
                deletionPolicy:
                  description: >-
                    Whether the file is kept (Retain) or deleted (Delete) when this object is deleted. If the file
                    cannot be deleted within 5 minutes, the object is removed and a BackupFileLeft Event names the file.
                    Defaults to Retain.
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
                  description: >-
                    Maximum time from the request to the completion of the backup. A backup that takes longer fails.
                    Defaults to 6h.
                  type: string
                  maxLength: 8
                  pattern: ^[1-9][0-9]{0,4}[smhd]$
                  default: 6h
                resources:
                  description: >-
                    Compute resources of the pod that saves and verifies a backup. Verification needs as much memory as
                    a member. If unset, the cluster's spec.helperPods.resources applies.
                  type: object
                  properties:
                    requests:
                      description: >-
                        Resources reserved for the backup pod. Verifying a backup needs as much memory as a member.
                      type: object
                      maxProperties: 16
                      additionalProperties:
                        anyOf: [{type: integer}, {type: string}]
                        x-kubernetes-int-or-string: true
                    limits:
                      description: Maximum resources that the backup pod may use.
                      type: object
                      maxProperties: 16
                      additionalProperties:
                        anyOf: [{type: integer}, {type: string}]
                        x-kubernetes-int-or-string: true
            status:
              description: Observed state of the backup, as reported by the operator.
              type: object
              # Helm and Flux would treat a resource without a status as ready.
              default: {observedGeneration: -1}
              properties:
                observedGeneration: {description: Generation of the spec that this status reflects., type: integer, format: int64}
                phase: {description: "Phase of the backup. One of Pending, Running, Completed, Failed or Deleting.", type: string}
                message: {description: Human-readable summary of the current state., type: string}
                place: {description: "Location of the file, as s3://BUCKET/PATH, or as CLAIM:PATH on a volume.", type: string}
                revision: {description: Cluster revision that the backup contains., type: integer, format: int64}
                size: {description: Size of the file in human-readable form., type: string}
                sizeBytes: {description: Size of the file in bytes., type: integer, format: int64}
                keys: {description: Number of keys at the backup's revision., type: integer, format: int64}
                hash: {description: The HashKV result of a member restored from the file., type: integer, format: int64}
                possiblyIncomplete:
                  description: True if the member had no quorum, so that acknowledged writes may be missing.
                  type: boolean
                disputed:
                  description: True if the members held different data, so that this copy may be wrong. It expires no undisputed backup.
                  type: boolean
                clusterID: {description: ID of the cluster that was backed up. Empty if the file was found by its name., type: string}
                searched: {description: True once a search has found no earlier file with this name., type: boolean}
                checkedFor: {description: The last value of the annotation raftkv.dev/check that was handled., type: string}
                fileSeenAt: {description: When a check last found the file., type: string, format: date-time}
                deletionStartedAt: {description: When the operator began to delete the file., type: string, format: date-time}
                startedAt: {description: Time at which the operator first observed a backup pod., type: string, format: date-time}
                completedAt: {description: Time at which the backup was saved and verified., type: string, format: date-time}
                failures: {description: Number of failed attempts., type: integer, format: int32}
                failedPod: {description: Last pod that was counted as a failed attempt., type: string}
                nextTry: {description: Earliest time at which the next attempt starts., type: string, format: date-time}
                runsAs:
                  description: >-
                    Settings that the backup's pods run with. They are recorded so that the file can still be deleted
                    after the cluster has been deleted.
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
                  description: Standard Kubernetes conditions, for automation and kubectl wait.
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
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    kustomize.toolkit.fluxcd.io/prune: disabled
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
          description: >-
            RaftKVBackupSchedule takes periodic backups of a RaftKVCluster, continuously archives its log, or both.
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
              description: Desired backups and archive. Set schedule, archive or both.
              type: object
              required: [cluster, to]
              x-kubernetes-validations:
                - rule: has(self.schedule) || has(self.archive)
                  message: "at least one of schedule and archive must be set"
                - rule: >-
                    !has(self.archive) || !has(self.to.encryption) || !has(self.to.encryption.encryptTo)
                    || self.to.encryption.encryptTo != 'Recipients'
                  message: "an archive reads its own files, which requires a private key: set encryptTo to KeyAndRecipients"
                # No value turns these fields off, so suspend confirms their removal.
                - rule: >-
                    !has(oldSelf.schedule) || has(self.schedule) || self.suspend
                  message: >-
                    schedule cannot be removed, because no backup would be taken. Keep it, or set suspend: true in the
                    same edit
                - rule: >-
                    !has(oldSelf.archive) || has(self.archive) || self.suspend
                  message: >-
                    archive cannot be removed, because the archive would stop. Keep it, or set suspend: true in the same
                    edit
                - rule: >-
                    !has(oldSelf.archive) || !has(oldSelf.archive.drillEvery) || !has(self.archive) ||
                    has(self.archive.drillEvery) || self.suspend
                  message: >-
                    archive.drillEvery cannot be removed, because restores would no longer be tested. Keep it, or set
                    suspend: true in the same edit
                - rule: >-
                    !has(oldSelf.to.encryption) || has(self.to.encryption) || self.suspend
                  message: >-
                    to.encryption cannot be removed, because new files would be plaintext. Keep it, or set suspend: true
                    in the same edit
                - rule: >-
                    !has(oldSelf.to.encryption) || !has(oldSelf.to.encryption.encryptTo) ||
                    oldSelf.to.encryption.encryptTo == 'Key' || !has(self.to.encryption) ||
                    has(self.to.encryption.encryptTo)
                  message: >-
                    to.encryption.encryptTo cannot be removed, because the recipients could not decrypt new files. Keep
                    it, or set to.encryption.encryptTo: Key
              properties:
                cluster:
                  description: Name of the RaftKVCluster to back up, in the same namespace. Cannot be changed.
                  type: string
                  minLength: 1
                  maxLength: 40
                  x-kubernetes-validations:
                    - rule: self == oldSelf
                      message: spec.cluster cannot be changed
                to:
                  description: Destination of the backups and the archive. Set either s3 or volume.
                  type: object
                  x-kubernetes-validations:
                    - rule: has(self.s3) != has(self.volume)
                      message: 'exactly one of s3 and volume must be set'
                  properties:
                    encryption:
                      description: Keys that encrypt and decrypt the files. If unset, new files are plaintext.
                      type: object
                      required: [secretName]
                      properties:
                        secretName:
                          description: >-
                            Name of a Secret whose keys.txt key holds age private keys, one per line. The first
                            key encrypts, and all keys decrypt.
                          type: string
                          minLength: 1
                          maxLength: 253
                        encryptTo:
                          description: >-
                            Key uses the Secret's keys.txt, and applies if unset. Recipients uses only the age public
                            keys in its recipients.txt. KeyAndRecipients uses both. A restore ignores this field.
                          type: string
                          enum: [Key, Recipients, KeyAndRecipients]
                    compress:
                      description: >-
                        If true, new snapshots are compressed with zstd. A restore detects compression
                        without this field.
                      type: boolean
                    volume:
                      description: Directory on a PersistentVolumeClaim in the same namespace.
                      type: object
                      required:
                        - claimName
                      properties:
                        claimName:
                          description: Name of the PersistentVolumeClaim.
                          type: string
                          minLength: 1
                          maxLength: 253
                        path:
                          description: Path within the volume. Defaults to the volume's root.
                          type: string
                          maxLength: 255
                          pattern: ^[A-Za-z0-9_.=-]+(/[A-Za-z0-9_.=-]+)*$
                          x-kubernetes-validations:
                            - rule: '!self.contains(''..'')'
                              message: path must not contain '..'
                    s3:
                      description: Location in S3-compatible object storage.
                      type: object
                      required:
                        - bucket
                      properties:
                        bucket:
                          description: Name of the bucket, which must already exist.
                          type: string
                          maxLength: 63
                          pattern: ^[a-z0-9][a-z0-9.-]{1,61}[a-z0-9]$
                        path:
                          description: Path within the bucket, which prefixes the object keys.
                          type: string
                          maxLength: 255
                          pattern: ^[A-Za-z0-9_.=-]+(/[A-Za-z0-9_.=-]+)*$
                          x-kubernetes-validations:
                            - rule: '!self.contains(''..'')'
                              message: path must not contain '..'
                        endpoint:
                          description: URL of the S3 server, as https://HOST:PORT. If unset, AWS S3 is used.
                          type: string
                          maxLength: 253
                          pattern: ^https?://[A-Za-z0-9.:\[\]-]+/?$
                        region:
                          description: Region of the bucket. Defaults to us-east-1.
                          type: string
                          maxLength: 63
                          pattern: ^[A-Za-z0-9-]+$
                        style:
                          description: >-
                            Whether the bucket name is in the URL's path (path) or hostname (virtual). Defaults to auto.
                          type: string
                          enum:
                            - auto
                            - path
                            - virtual
                        secretName:
                          description: >-
                            Name of a Secret with AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and optionally
                            AWS_SESSION_TOKEN. If unset, the cloud identity of the pod or its node is used.
                          type: string
                          minLength: 1
                          maxLength: 253
                        caSecretName:
                          description: >-
                            Name of a Secret whose ca.crt key holds the CA certificates that verify the S3 server.
                          type: string
                          minLength: 1
                          maxLength: 253
                schedule:
                  description: >-
                    Backup schedule in cron format, for example '0 2 * * *' or '@daily'. If unset, only the archive
                    runs.
                  type: string
                  maxLength: 100
                  pattern: ^(@(yearly|annually|monthly|weekly|daily|midnight|hourly)|[^ ]+( [^ ]+){4})$
                timeZone:
                  description: Time zone in which schedule is interpreted, for example Europe/Berlin. Defaults to UTC.
                  type: string
                  minLength: 1
                  maxLength: 64
                  default: UTC
                suspend:
                  description: If true, no new backup starts and the archive stops. Defaults to false.
                  type: boolean
                  default: false
                immediate:
                  description: If true, the first backup starts as soon as the schedule is created. Defaults to false.
                  type: boolean
                  default: false
                startingDeadline:
                  description: >-
                    Maximum delay after its scheduled time at which a backup may still start. A later backup is skipped.
                    If unset, the most recent missed backup runs regardless of the delay.
                  type: string
                  maxLength: 8
                  pattern: ^[1-9][0-9]{0,4}[smhd]$
                retention:
                  description: >-
                    Limits beyond which backups are deleted, together with their files. The newest completed backup of
                    each cluster ID, pinned backups, and backups that a cluster in this namespace is waiting to restore
                    are always kept.
                  type: object
                  default: {}
                  x-kubernetes-validations:
                    - rule: >-
                        !has(oldSelf.maxCount) || oldSelf.maxCount <= 14 || has(self.maxCount)
                      message: >-
                        retention.maxCount cannot be removed, because older backups would be deleted. Keep it, or set
                        retention.maxCount: 14
                  properties:
                    maxCount:
                      description: Maximum number of completed backups to keep. Defaults to 14.
                      type: integer
                      format: int32
                      minimum: 1
                      maximum: 1000
                    maxAge:
                      description: Age at which backups are deleted, for example 30d. If unset, there is no age limit.
                      type: string
                      maxLength: 8
                      pattern: ^[1-9][0-9]{0,4}[smhd]$
                deadline:
                  description: >-
                    Maximum time from a backup's scheduled time to its completion. A backup that takes longer fails.
                    Defaults to 6h.
                  type: string
                  maxLength: 8
                  pattern: ^[1-9][0-9]{0,4}[smhd]$
                  default: 6h
                resources:
                  description: >-
                    Compute resources of the pod that saves and verifies a backup. Verification needs as much memory as
                    a member. If unset, the cluster's spec.helperPods.resources applies.
                  type: object
                  properties:
                    requests:
                      description: >-
                        Resources reserved for the backup pod. Verifying a backup needs as much memory as a member.
                      type: object
                      maxProperties: 16
                      additionalProperties:
                        anyOf: [{type: integer}, {type: string}]
                        x-kubernetes-int-or-string: true
                    limits:
                      description: Maximum resources that the backup pod may use.
                      type: object
                      maxProperties: 16
                      additionalProperties:
                        anyOf: [{type: integer}, {type: string}]
                        x-kubernetes-int-or-string: true
                archive:
                  description: >-
                    Enables a continuous archive of the log, stored next to the backups, for point-in-time recovery. An
                    empty object uses the defaults. See docs/point-in-time.md.
                  type: object
                  x-kubernetes-validations:
                    - rule: >-
                        !has(oldSelf.keep) || has(self.keep) ||
                        oldSelf.keep.matches('^([1-7]d|[0-9]{1,2}h|[0-9]{1,4}m|[0-9]+s)$')
                      message: >-
                        archive.keep cannot be removed, because older restore points would be deleted. Keep it, or set
                        archive.keep: 7d
                  properties:
                    every:
                      description: Interval at which new log entries are written to the archive. Defaults to 5s.
                      type: string
                      maxLength: 8
                      pattern: ^[1-9][0-9]{0,4}[smhd]$
                      default: 5s
                    snapshotEvery:
                      description: >-
                        Interval between full snapshots in the archive. A shorter interval makes restores faster.
                        Defaults to 1d.
                      type: string
                      maxLength: 8
                      pattern: ^[1-9][0-9]{0,4}[smhd]$
                      default: 1d
                    keep:
                      description: >-
                        Retention period of the archive. Any point in time within this period can be restored. Defaults
                        to 7d.
                      type: string
                      maxLength: 8
                      pattern: ^[1-9][0-9]{0,4}[smhd]$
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
                          description: Resources reserved for the archive's container.
                          type: object
                          maxProperties: 16
                          additionalProperties:
                            anyOf: [{type: integer}, {type: string}]
                            x-kubernetes-int-or-string: true
                        limits:
                          description: Maximum resources that the archive's container may use.
                          type: object
                          maxProperties: 16
                          additionalProperties:
                            anyOf: [{type: integer}, {type: string}]
                            x-kubernetes-int-or-string: true
            status:
              description: Observed state of the schedule, as reported by the operator.
              type: object
              # Helm and Flux would treat a resource without a status as ready.
              default: {observedGeneration: -1}
              properties:
                observedGeneration: {description: Generation of the spec that this status reflects., type: integer, format: int64}
                message: {description: Human-readable summary of the current state., type: string}
                backups: {description: Number of completed backups that currently exist., type: integer, format: int32}
                lastScheduleTime: {description: Scheduled time of the most recent backup., type: string, format: date-time}
                nextScheduleTime: {description: Scheduled time of the next backup., type: string, format: date-time}
                lastSuccessfulTime: {description: Completion time of the most recent successful backup., type: string, format: date-time}
                lastBackup: {description: Name of the most recent successful backup., type: string}
                lastRevision: {description: Cluster revision that the most recent successful backup contains., type: integer, format: int64}
                earlierFiles:
                  description: >-
                    Result of the search for the files of an earlier cluster with the same name. The search
                    runs once if the cluster started empty.
                  type: object
                  properties:
                    clusterID: {description: ID of the cluster that started empty., type: string}
                    directory: {description: The directory that was searched., type: string}
                    newest: {description: The earlier cluster's newest archive or backup. Empty if there is none., type: string}
                    namespace: {description: The earlier cluster's namespace. Unset if it is this one., type: string}
                    time: {description: Time of that state., type: string}
                restoreDrill:
                  description: The last successful restore drill. The condition RestoreVerified reports failures.
                  type: object
                  properties:
                    lastSuccessTime: {description: When the drill succeeded., type: string, format: date-time}
                    revision: {description: The revision that was restored and compared., type: integer, format: int64}
                    archive: {description: The archive that was restored., type: string}
                conditions:
                  description: Standard Kubernetes conditions, for automation and kubectl wait.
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
