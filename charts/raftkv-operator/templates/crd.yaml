{{- if .Values.crds.install }}
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: raftkvclusters.raftkv.dev
  annotations:
    helm.sh/resource-policy: keep
spec:
  group: raftkv.dev
  scope: Namespaced
  names:
    plural: raftkvclusters
    singular: raftkvcluster
    kind: RaftKVCluster
    listKind: RaftKVClusterList
    shortNames: [rkv]
    categories: [all, raftkv]
  versions:
    - name: v1alpha1
      served: true
      storage: true
      subresources:
        status: {}
        scale:
          specReplicasPath: .spec.replicas
          statusReplicasPath: .status.replicas
          labelSelectorPath: .status.selector
      additionalPrinterColumns:
        - {name: Replicas, type: integer, jsonPath: .spec.replicas}
        - {name: Ready, type: integer, jsonPath: .status.readyReplicas}
        - {name: Quorum, type: string, jsonPath: .status.quorum}
        - {name: Leader, type: string, jsonPath: .status.leader}
        - {name: Durability, type: string, jsonPath: .status.durability}
        - {name: Phase, type: string, jsonPath: .status.phase}
        - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
        - {name: Voters, type: integer, jsonPath: .status.votingMembers, priority: 1}
        - {name: Version, type: string, jsonPath: .status.version, priority: 1}
        - {name: Cluster-ID, type: string, jsonPath: .status.clusterID, priority: 1}
        - {name: Message, type: string, jsonPath: .status.message, priority: 1}
      schema:
        openAPIV3Schema:
          description: A strongly consistent key-value cluster that speaks the etcd v3 API.
          type: object
          required: [spec]
          x-kubernetes-validations:
            - rule: self.metadata.name.size() <= 40 && self.metadata.name.matches('^[a-z]([-a-z0-9]*[a-z0-9])?$')
              message: metadata.name must be at most 40 characters (a-z, 0-9, '-'), begin with a letter, end with a letter or digit
          properties:
            apiVersion: {type: string}
            kind: {type: string}
            metadata: {type: object}
            spec:
              description: What is wished.
              type: object
              required: [replicas]
              x-kubernetes-validations:
                - rule: >-
                    self.version == oldSelf.version || !has(self.image.digest) || !has(oldSelf.image.digest) ||
                    self.image.digest != oldSelf.image.digest
                  message: "image.digest is that of the old version: change it with spec.version, or leave it out"
              properties:
                replicas:
                  description: >-
                    Members, 1 to 50; at most consensus.maxVoters of them vote, the rest are standbys. 0 hibernates: every
                    member is stopped, none is removed, no disk is deleted.
                  type: integer
                  format: int32
                  minimum: 0
                  maximum: 50
                version:
                  description: Version of the node, which is also the tag of its image.
                  type: string
                  maxLength: 64
                  pattern: ^[0-9]+\.[0-9]+\.[0-9]+([-+][0-9A-Za-z.-]+)?$
                  default: 0.3.0
                image:
                  description: Where the node's image comes from.
                  type: object
                  default: {}
                  properties:
                    repository:
                      description: >-
                        Image without tag; the tag is spec.version. A new cluster without it gets the chart's, or
                        raftkv, as make image names it.
                      type: string
                      minLength: 1
                      maxLength: 255
                      x-kubernetes-validations:
                        - rule: >-
                            self.matches('^([A-Za-z0-9][-.A-Za-z0-9]*(:[0-9]+)?/)?[a-z0-9]+([._-]+[a-z0-9]+)*(/[a-z0-9]+([._-]+[a-z0-9]+)*)*$')
                          message: "image.repository must be a name such as registry.example.com/team/raftkv: no scheme, no tag (that is spec.version)"
                    digest:
                      description: Of the image, which then is this very one whatever the tag names. Change it with the version.
                      type: string
                      maxLength: 71
                      pattern: ^sha256:[0-9a-f]{64}$
                    pullSecrets:
                      description: Secrets of this namespace to pull the image with.
                      type: array
                      maxItems: 16
                      x-kubernetes-list-type: atomic
                      items:
                        type: object
                        required: [name]
                        properties:
                          name: {type: string, minLength: 1, maxLength: 253}
                    pullPolicy:
                      description: When the image is pulled.
                      type: string
                      enum: [Always, IfNotPresent, Never]
                      default: IfNotPresent
                paused:
                  description: The operator goes on observing, and does nothing.
                  type: boolean
                  default: false
                bootstrap:
                  description: Whose data stands under this name.
                  type: object
                  x-kubernetes-validations:
                    - rule: "!has(self.restore) || !has(self.follow)"
                      message: bootstrap takes restore or follow, not both
                  properties:
                    identity:
                      description: >-
                        Selects the data to use when claims of an earlier cluster of this name exist. 'Adopt CLUSTER-ID'
                        continues that cluster. 'New' creates another cluster and keeps the claims. If the claims came from
                        the same request, the cluster stalls, and 'Supersede CLUSTER-ID' confirms that a new cluster
                        replaces that one. Read only while status.identity is unset.
                      type: string
                      maxLength: 32
                      pattern: ^(New|(Adopt|Supersede) [0-9a-f]{16})$
                    restore:
                      description: >-
                        What a new cluster begins with: a snapshot of etcd or RaftKV, or an archive. Read until the first member
                        has it; an edit afterwards is without effect.
                      type: object
                      x-kubernetes-validations:
                        - rule: has(self.from) != has(self.backup)
                          message: bootstrap.restore takes from or backup, one of them
                        - rule: "!has(self.at) || !has(self.revision)"
                          message: bootstrap.restore takes a time or a revision, not both
                        - rule: "!has(self.at) || self.at.matches('^[0-9]{4}-[0-9]{2}-[0-9]{2}T[0-9]{2}:[0-9]{2}(:[0-9]{2}([.][0-9]{1,9})?)?(Z|[+-][0-9]{2}:[0-9]{2})$')"
                          message: "bootstrap.restore.at must be a time such as 2026-12-22T10:00:00Z"
                      properties:
                        backup:
                          description: A RaftKVBackup of this namespace; the cluster begins when it is completed.
                          type: string
                          minLength: 1
                          maxLength: 253
                        from:
                          description: Where the file is, or the archive.
                          type: object
                          x-kubernetes-validations:
                            - rule: has(self.s3) != has(self.volume)
                              message: "name exactly one place: s3 or volume"
                          properties:
                            volume:
                              description: A folder of a volume, by its claim in the same namespace.
                              type: object
                              required: [claimName]
                              properties:
                                claimName: {description: The PersistentVolumeClaim., type: string, minLength: 1, maxLength: 253}
                                path:
                                  description: In the volume; without it, the volume itself.
                                  type: string
                                  maxLength: 255
                                  pattern: ^[A-Za-z0-9_.=-]+(/[A-Za-z0-9_.=-]+)*$
                                  x-kubernetes-validations:
                                    - rule: "!self.contains('..')"
                                      message: path must not have '..' in it
                            s3:
                              description: S3-compatible storage.
                              type: object
                              required: [bucket]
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
                                    - rule: "!self.contains('..')"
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
                                  enum: [auto, path, virtual]
                                secretName:
                                  description: >-
                                    Secret with AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and perhaps AWS_SESSION_TOKEN. Without it, the
                                    role of the machine.
                                  type: string
                                  minLength: 1
                                  maxLength: 253
                                caSecretName:
                                  description: Secret whose ca.crt has the authorities for the server's certificate.
                                  type: string
                                  minLength: 1
                                  maxLength: 253
                        at:
                          description: Of an archive, the cluster as it was then; without it, the newest state.
                          type: string
                          maxLength: 40
                        revision:
                          description: The same by a revision.
                          type: integer
                          format: int64
                          minimum: 1
                        bumpRevision:
                          description: >-
                            So far above the backup's do revisions go on, and older ones are compacted, so that whoever watches
                            begins anew. Above the number of changes since the backup; 1000000000000 will do.
                          type: integer
                          format: int64
                          minimum: 1
                          maximum: 1000000000000
                    follow:
                      description: A living cluster, etcd or RaftKV, whose data a new one takes over while it is used.
                      type: object
                      required: [endpoints]
                      x-kubernetes-validations:
                        - rule: self.endpoints.all(e, e.startsWith('https://')) || self.endpoints.all(e, e.startsWith('http://'))
                          message: "bootstrap.follow.endpoints are all http:// or all https://"
                      properties:
                        endpoints:
                          description: Client URLs of all its members, such as http://etcd-1:2379.
                          type: array
                          minItems: 1
                          maxItems: 50
                          x-kubernetes-list-type: set
                          items: {type: string, maxLength: 253, pattern: '^https?://[A-Za-z0-9.:\[\]-]+/?$'}
                        cutover:
                          description: >-
                            Whether this cluster is to take its place now: all keys are compared, the source refuses writes,
                            and this cluster takes them. Until then it refuses writes.
                          type: boolean
                        sourceIsClosed:
                          description: >-
                            Confirms during a cutover that no client can reach the source. If unset, no lease expires until
                            every endpoint refuses connections. A DNS failure or a timeout does not count as a refusal.
                          type: boolean
                        promote:
                          description: >-
                            Makes this replica cluster accept writes without contacting the source, for example after the
                            source's site is lost. Writes that were not replicated are lost, and the source is not fenced.
                            Cannot be undone. Takes precedence over cutover.
                          type: boolean
                        caSecretName:
                          description: Secret whose ca.crt has the authorities for the source's certificates.
                          type: string
                          minLength: 1
                          maxLength: 253
                        clientSecretName:
                          description: Secret with tls.crt and tls.key, a certificate for clients of the source.
                          type: string
                          minLength: 1
                          maxLength: 253
                        userSecretName:
                          description: Secret with username and password of a user of the source with the role root.
                          type: string
                          minLength: 1
                          maxLength: 253
                        rate:
                          description: MiB that are read from the source in a second, at most.
                          type: integer
                          format: int32
                          minimum: 1
                          maximum: 100000
                recovery:
                  description: >-
                    The way back when the quorum is lost for good: this cluster is given up, and a new one goes on with what one
                    member has, or with a backup. What else was acknowledged is lost; all disks are kept. status.recovery says
                    what there is. Obeyed once, for this cluster id alone, and only while no leader answers; backTo only while
                    one does.
                  type: object
                  required: [clusterID]
                  x-kubernetes-validations:
                    - rule: "!has(self.backTo) || !has(self.member)"
                      message: "recovery takes backTo, for a cluster that is well, or member, for one that has lost its quorum: not both"
                  properties:
                    clusterID:
                      description: The cluster that is given up, as in status.clusterID.
                      type: string
                      maxLength: 16
                      pattern: ^[0-9a-f]{16}$
                    member:
                      description: >-
                        Whose data the new cluster begins with, as in status.members, such as demo-2. Without it, those of
                        bootstrap.restore.
                      type: string
                      maxLength: 63
                      pattern: ^[a-z0-9]([a-z0-9-]*[a-z0-9])?-[1-9][0-9]*$
                    backTo:
                      description: >-
                        A cluster that is well goes back to this backup, or this moment of an archive. All that it has is saved
                        beside it first, and clients cannot write from then on. If that fails, nothing happens.
                      type: object
                      x-kubernetes-validations:
                        - rule: has(self.from) != has(self.backup)
                          message: recovery.backTo takes from or backup, one of them
                        - rule: "!has(self.at) || !has(self.revision)"
                          message: recovery.backTo takes a time or a revision, not both
                        - rule: "!has(self.at) || self.at.matches('^[0-9]{4}-[0-9]{2}-[0-9]{2}T[0-9]{2}:[0-9]{2}(:[0-9]{2}([.][0-9]{1,9})?)?(Z|[+-][0-9]{2}:[0-9]{2})$')"
                          message: "recovery.backTo.at must be a time such as 2026-12-22T10:00:00Z"
                      properties:
                        backup:
                          description: A RaftKVBackup of this namespace.
                          type: string
                          minLength: 1
                          maxLength: 253
                        from:
                          description: Where the file is, or the archive.
                          type: object
                          x-kubernetes-validations:
                            - rule: has(self.s3) != has(self.volume)
                              message: "name exactly one place: s3 or volume"
                          properties:
                            volume:
                              description: A folder of a volume, by its claim in the same namespace.
                              type: object
                              required: [claimName]
                              properties:
                                claimName: {description: The PersistentVolumeClaim., type: string, minLength: 1, maxLength: 253}
                                path:
                                  description: In the volume; without it, the volume itself.
                                  type: string
                                  maxLength: 255
                                  pattern: ^[A-Za-z0-9_.=-]+(/[A-Za-z0-9_.=-]+)*$
                                  x-kubernetes-validations:
                                    - rule: "!self.contains('..')"
                                      message: path must not have '..' in it
                            s3:
                              description: S3-compatible storage.
                              type: object
                              required: [bucket]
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
                                    - rule: "!self.contains('..')"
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
                                  enum: [auto, path, virtual]
                                secretName:
                                  description: >-
                                    Secret with AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and perhaps AWS_SESSION_TOKEN. Without it, the
                                    role of the machine.
                                  type: string
                                  minLength: 1
                                  maxLength: 253
                                caSecretName:
                                  description: Secret whose ca.crt has the authorities for the server's certificate.
                                  type: string
                                  minLength: 1
                                  maxLength: 253
                        at:
                          description: Of an archive, the cluster as it was then; without it, the newest state.
                          type: string
                          maxLength: 40
                        revision:
                          description: The same by a revision.
                          type: integer
                          format: int64
                          minimum: 1
                    switchedOff:
                      description: >-
                        Hosts that are switched off, and stay so: what hangs there counts as stopped. One that is only cut off
                        goes on acknowledging writes that will be lost.
                      type: array
                      x-kubernetes-list-type: set
                      maxItems: 50
                      items: {type: string, minLength: 1, maxLength: 253}
                consensus:
                  description: How the members agree. The intervals are read when a node starts.
                  type: object
                  default: {maxVoters: 5, promoteAfter: 30s, heartbeatInterval: 100ms, electionTimeout: 1s}
                  x-kubernetes-validations:
                    - rule: >-
                        !has(self.heartbeatInterval) || !has(self.electionTimeout) || duration(self.electionTimeout) >=
                        duration(self.heartbeatInterval) + duration(self.heartbeatInterval) +
                        duration(self.heartbeatInterval) + duration(self.heartbeatInterval) +
                        duration(self.heartbeatInterval)
                      message: consensus.electionTimeout must be at least five times consensus.heartbeatInterval
                  properties:
                    maxVoters:
                      description: At most so many members vote; odd.
                      type: integer
                      format: int32
                      minimum: 1
                      maximum: 9
                      default: 5
                      x-kubernetes-validations:
                        - rule: self % 2 == 1
                          message: "consensus.maxVoters must be odd: 1, 3, 5, 7 or 9"
                    promoteAfter:
                      description: A voter that has been silent for so long loses its vote to a standby.
                      type: string
                      maxLength: 12
                      pattern: ^([0-9]{1,5}(ms|s|m|h))+$
                      default: 30s
                    leaderPreference:
                      description: >-
                        Where the leader is wished: zones (topology.kubernetes.io/zone of the nodes), the best first, and
                        last perhaps the word Writers, by which it follows the side that sends most writes.
                      type: array
                      maxItems: 17
                      x-kubernetes-list-type: set
                      items:
                        type: string
                        minLength: 1
                        maxLength: 63
                      default: []
                      x-kubernetes-validations:
                        - rule: "!('Writers' in self) || self[size(self) - 1] == 'Writers'"
                          message: "consensus.leaderPreference: Writers stands last, it decides between equally good zones"
                    moveLeader:
                      description: Hands the lead to one member, once.
                      type: object
                      required: [memberID, term]
                      properties:
                        memberID:
                          description: The voter that is to lead, as in status.members[].id. It does when it is well.
                          type: string
                          maxLength: 16
                          pattern: ^[0-9a-f]{16}$
                        term:
                          description: As in status.term. The wish ends with this term, so with any change of the leader.
                          type: integer
                          format: int64
                          minimum: 1
                    heartbeatInterval:
                      description: Between two heartbeats of the leader.
                      type: string
                      maxLength: 12
                      pattern: ^([0-9]{1,5}(ms|s))+$
                      default: 100ms
                      x-kubernetes-validations:
                        - rule: duration(self) >= duration('10ms') && duration(self) <= duration('10s')
                          message: consensus.heartbeatInterval must be from 10ms to 10s
                    electionTimeout:
                      description: A follower that hears nothing for so long stands for election.
                      type: string
                      maxLength: 12
                      pattern: ^([0-9]{1,5}(ms|s))+$
                      default: 1s
                      x-kubernetes-validations:
                        - rule: duration(self) >= duration('50ms') && duration(self) <= duration('60s')
                          message: consensus.electionTimeout must be from 50ms to 60s
                logBuffer:
                  description: >-
                    The ADR log buffer: the stable storage in which every log entry is durable before it is
                    acknowledged, drained to disk in the background.
                  type: object
                  default: {medium: Disk, size: 64Mi, minimumDurability: power}
                  required: [medium]
                  x-kubernetes-validations:
                    - rule: "has(self.medium) && (self.medium == 'PersistentMemory') == has(self.source)"
                      message: logBuffer.source is needed for medium PersistentMemory, and for no other
                    - rule: "has(self.source) == has(oldSelf.source)"
                      message: logBuffer.source cannot be changed
                  properties:
                    medium:
                      description: >-
                        PersistentMemory: a ring in the source. Disk: no ring, one flush per batch on the disk.
                      type: string
                      enum: [PersistentMemory, Disk]
                      x-kubernetes-validations:
                        - rule: self == oldSelf
                          message: logBuffer.medium cannot be changed
                    size:
                      description: Size of the ring, from 4Mi to 100Mi; a part of a mebibyte is left out.
                      anyOf: [{type: integer}, {type: string}]
                      x-kubernetes-int-or-string: true
                      maxLength: 32
                      default: 64Mi
                      x-kubernetes-validations:
                        - rule: >-
                            isQuantity(string(self)) && quantity(string(self)).compareTo(quantity('4Mi')) >= 0 &&
                            quantity(string(self)).compareTo(quantity('100Mi')) <= 0
                          message: logBuffer.size must be a size from 4Mi to 100Mi
                    minimumDurability:
                      description: >-
                        What an acknowledged write must survive: power (a power failure), kernel (a kernel crash or
                        warm reboot), process (the node's process only). A node that finds less refuses to start. At
                        level process all hosts rebooting together means loss of the quorum.
                      type: string
                      enum: [power, kernel, process]
                      default: power
                    drain:
                      description: How the ring is copied to disk.
                      type: object
                      default: {}
                      properties:
                        interval:
                          description: Between two drains.
                          type: string
                          maxLength: 12
                          pattern: ^([0-9]{1,5}(ms|s))+$
                          default: 100ms
                        size:
                          description: >-
                            So much in the ring is drained at once, whatever the interval; from 1Mi to 100Mi.
                          anyOf: [{type: integer}, {type: string}]
                          x-kubernetes-int-or-string: true
                          maxLength: 32
                          default: 8Mi
                          x-kubernetes-validations:
                            - rule: >-
                                isQuantity(string(self)) && quantity(string(self)).compareTo(quantity('1Mi')) >= 0 &&
                                quantity(string(self)).compareTo(quantity('100Mi')) <= 0
                              message: logBuffer.drain.size must be a size from 1Mi to 100Mi
                    source:
                      description: Where the stable memory is.
                      type: object
                      required: [hostPath]
                      x-kubernetes-validations:
                        - rule: self.hostPath.path == oldSelf.hostPath.path
                          message: logBuffer.source cannot be changed
                      properties:
                        hostPath:
                          description: >-
                            A folder of each host, the DAX mount itself, writable for the pods' user (65532). It must
                            exist: it is never created when missing. Pod Security levels baseline and restricted forbid
                            hostPath: the namespace needs level privileged.
                          type: object
                          required: [path]
                          properties:
                            path:
                              description: The folder, absolute. Cannot be changed.
                              type: string
                              minLength: 2
                              maxLength: 255
                              x-kubernetes-validations:
                                - rule: self.startsWith('/') && !self.contains('..')
                                  message: logBuffer.source.hostPath.path must be absolute, without '..'
                storage:
                  description: The disk of each member.
                  type: object
                  default: {retentionPolicy: {whenDeleted: Retain, whenScaled: Delete}}
                  properties:
                    size:
                      description: >-
                        Of each member's disk, e.g. 20Gi, 1.5Ti or 500G. A new cluster without it gets twice its quota, and
                        1Gi. It can grow.
                      anyOf: [{type: integer}, {type: string}]
                      x-kubernetes-int-or-string: true
                      maxLength: 32
                      x-kubernetes-validations:
                        - rule: isQuantity(string(self)) && quantity(string(self)).compareTo(quantity('0')) > 0
                          message: storage.size must be a size such as 20Gi, 1.5Ti or 500G
                        - rule: >-
                            !isQuantity(string(self)) ||
                            quantity(string(self)).compareTo(quantity(string(oldSelf))) >= 0
                          message: storage.size cannot be made smaller, disks only grow
                    storageClassName:
                      description: >-
                        Without it, the Kubernetes cluster's default class. Members move to another one by replacement.
                      type: string
                      minLength: 1
                      maxLength: 253
                    accessMode:
                      description: >-
                        Access mode of new claims. If unset, a cluster keeps the mode of its bound claims. A new cluster uses
                        ReadWriteOnce, unless the available PersistentVolumes offer only ReadWriteOncePod. Bound claims never change.
                      type: string
                      enum: [ReadWriteOnce, ReadWriteOncePod]
                    retentionPolicy:
                      description: What becomes of disks and rings. What was found corrupt is always kept.
                      type: object
                      default: {}
                      properties:
                        whenDeleted:
                          description: When this object is deleted.
                          type: string
                          enum: [Retain, Delete]
                          default: Retain
                        whenScaled:
                          description: When a member is removed.
                          type: string
                          enum: [Retain, Delete]
                          default: Delete
                replaceMembers:
                  description: >-
                    Members whose places new ones are to take, running or not, as in status.members[].id. An id that no
                    member has is without effect.
                  type: array
                  maxItems: 64
                  x-kubernetes-list-type: set
                  items:
                    type: string
                    maxLength: 16
                    pattern: ^[0-9a-f]{16}$
                nodeLossPolicy:
                  description: When a member that does not come back is replaced.
                  type: object
                  default: {}
                  properties:
                    replaceAfter:
                      description: >-
                        After so long without its host, disk or ring, one minute at least. Proven loss and corruption are not
                        waited for.
                      type: string
                      maxLength: 12
                      pattern: ^([0-9]{1,5}(s|m|h))+$
                      default: 10m
                options:
                  description: How each member keeps its data.
                  type: object
                  default: {}
                  properties:
                    autoCompaction:
                      description: Old values of keys are dropped by themselves.
                      type: object
                      default: {}
                      x-kubernetes-validations:
                        - rule: "!has(self.mode) || !has(self.retention) || self.mode != 'Revision' || self.retention.matches('^[0-9]+$')"
                          message: options.autoCompaction.retention must be a whole number with mode Revision
                      properties:
                        mode:
                          description: "What retention is: a time (Periodic), or a number of revisions (Revision)."
                          type: string
                          enum: [Periodic, Revision]
                          default: Periodic
                        retention:
                          description: >-
                            How much history is kept, e.g. 1h, or 1000 with mode Revision; 0: all, until a client compacts it,
                            as Kubernetes' API server does. A new cluster without it gets 1h, or 10000.
                          type: string
                          maxLength: 12
                          pattern: ^([0-9]{1,9}|([0-9]{1,5}(s|m|h))+)$
                    quotaBackendBytes:
                      description: >-
                        Size of the database at which writes are refused, e.g. 8Gi, up to 1Ti; 2Gi where it is not set.
                        storage.size must be twice as much, and 1Gi.
                      anyOf: [{type: integer}, {type: string}]
                      x-kubernetes-int-or-string: true
                      maxLength: 32
                      x-kubernetes-validations:
                        - rule: >-
                            isQuantity(string(self)) && quantity(string(self)).compareTo(quantity('0')) > 0 &&
                            quantity(string(self)).compareTo(quantity('1Ti')) <= 0
                          message: options.quotaBackendBytes must be a size such as 8Gi, at most 1Ti
                    maxRequestBytes:
                      description: Largest request of a client; 1.5Mi where it is not set. At most three eighths of logBuffer.size, or 48Mi without a log buffer (24Mi before version 0.3.0).
                      anyOf: [{type: integer}, {type: string}]
                      x-kubernetes-int-or-string: true
                      maxLength: 32
                      x-kubernetes-validations:
                        - rule: >-
                            isQuantity(string(self)) && quantity(string(self)).compareTo(quantity('0')) > 0 &&
                            quantity(string(self)).compareTo(quantity('36Mi')) <= 0
                          message: options.maxRequestBytes must be a size such as 1536Ki, at most 36Mi
                    maxTxnOperations:
                      description: Most operations in a branch of a transaction; 128 where it is not set.
                      type: integer
                      format: int32
                      minimum: 1
                      maximum: 100000
                    logRetention:
                      description: >-
                        What is kept of the log for members that lag; who lags more gets a snapshot. The bound that is reached
                        first counts.
                      type: object
                      properties:
                        entries:
                          description: Entries kept; 50000 where it is not set.
                          type: integer
                          format: int32
                          minimum: 1
                          maximum: 100000000
                        size:
                          description: Their size on the disk; 256Mi where it is not set.
                          anyOf: [{type: integer}, {type: string}]
                          x-kubernetes-int-or-string: true
                          maxLength: 32
                          x-kubernetes-validations:
                            - rule: isQuantity(string(self)) && quantity(string(self)).compareTo(quantity('256Ki')) >= 0
                              message: options.logRetention.size must be a size such as 256Mi, at least 256Ki
                    logLevel:
                      description: Least severe lines that a node writes to its log; info where it is not set.
                      type: string
                      enum: [debug, info, warn, error]
                    extraArgs:
                      description: >-
                        Other flags of a node, such as --corrupt-check-time=1h. They are checked before any member restarts
                        for them.
                      type: array
                      maxItems: 32
                      x-kubernetes-list-type: atomic
                      items: {type: string, maxLength: 2048}
                      x-kubernetes-validations:
                        - rule: self.all(one, one.matches('^--[a-z][a-z-]*(=.*)?$'))
                          message: "options.extraArgs: write each as --NAME=VALUE"
                        - rule: >-
                            !self.exists(one, one.matches('^--(name|data-dir|number|namespace|cluster-name|zone|host-name|operated|force-new.*|found-anew|initial-.*cluster.*|(listen|initial-advertise|advertise)-.*|.*-file|.*client-cert-auth|config-file|resolver|newest-disk-patience|adr-drain-dir)(=|$)'))
                          message: "options.extraArgs: flags of identity, recovery, addresses and certificates are set by the operator"
                upgrade:
                  description: How long an upgrade can be taken back.
                  type: object
                  default: {}
                  properties:
                    finalizeAfter:
                      description: >-
                        When every member has run a newer release for so long without a break, what it brings is switched
                        on, and no older one can be started any more. Never holds that until another value is set.
                      type: string
                      maxLength: 12
                      pattern: ^(Never|([0-9]{1,5}(s|m|h))+)$
                      default: 24h
                tls:
                  description: >-
                    Members, clients and the operator speak TLS. {} is enough: the operator makes the certificates and
                    renews them. A living cluster comes to it, and back, in steps, while its clients go on.
                  type: object
                  x-kubernetes-validations:
                    - rule: "!has(self.issuerRef) || !has(self.secretName)"
                      message: tls.issuerRef and tls.secretName exclude each other
                    - rule: has(self.secretName) == has(self.clientSecretName)
                      message: tls.secretName and tls.clientSecretName go together
                  properties:
                    clients:
                      description: >-
                        Both: clients may come with and without TLS, on the same port. Required: only with it. Without this
                        field a new cluster requires it, and one that got TLS later takes both.
                      type: string
                      enum: [Both, Required]
                    clientCertAuth:
                      description: Clients that speak TLS must show a certificate of the same authority.
                      type: boolean
                    names:
                      description: Further host names and addresses by which clients reach the members.
                      type: array
                      maxItems: 32
                      items:
                        type: string
                        maxLength: 253
                        pattern: ^((\*\.)?[a-z0-9]([-a-z0-9.]*[a-z0-9])?|[0-9a-fA-F.]*:[0-9a-fA-F:.]+)$
                    issuerRef:
                      description: Has cert-manager issue the certificates.
                      type: object
                      required: [name]
                      properties:
                        name: {description: Name of the issuer., type: string, minLength: 1, maxLength: 253}
                        kind: {description: "Issuer (the default), ClusterIssuer, or another one's kind.", type: string, maxLength: 63}
                        group: {description: Its API group; cert-manager.io by default., type: string, maxLength: 253}
                    secretName:
                      description: >-
                        A Secret with tls.crt, tls.key and ca.crt for the members, which somebody else keeps and renews.
                      type: string
                      minLength: 1
                      maxLength: 253
                    clientSecretName: {description: The same for clients; the operator is one., type: string, minLength: 1, maxLength: 253}
                securityContext:
                  description: >-
                    User and groups of the pods. Without this field all are 65532; with it, those that are not named are
                    left out. {} is for a platform that assigns them to the namespace, as OpenShift does.
                  type: object
                  properties:
                    runAsUser: {description: User of the pods., type: integer, format: int64, minimum: 1, maximum: 4294967294}
                    runAsGroup: {description: Their group., type: integer, format: int64, minimum: 0, maximum: 4294967294}
                    fsGroup: {description: Group that owns their volumes., type: integer, format: int64, minimum: 0, maximum: 4294967294}
                resources:
                  description: Of the node's container.
                  type: object
                  x-kubernetes-validations:
                    - rule: >-
                        !has(self.requests) || !has(self.limits) || ['cpu', 'memory'].all(k, !(k in self.requests) ||
                        !(k in self.limits) || !isQuantity(string(self.requests[k])) || !isQuantity(string(self.limits[k])) ||
                        quantity(string(self.requests[k])).compareTo(quantity(string(self.limits[k]))) <= 0)
                      message: "resources: no request can be above its limit"
                  properties:
                    requests:
                      description: What each member is sure to have.
                      type: object
                      maxProperties: 16
                      x-kubernetes-validations:
                        - rule: "self.all(k, type(self[k]) == int ? self[k] >= 0 : isQuantity(self[k]) && !self[k].startsWith('-'))"
                          message: "resources.requests are amounts such as 500m, 2Gi or 2G"
                      additionalProperties:
                        anyOf: [{type: integer}, {type: string}]
                        x-kubernetes-int-or-string: true
                    limits:
                      description: What each member may use at most.
                      type: object
                      maxProperties: 16
                      x-kubernetes-validations:
                        - rule: "self.all(k, type(self[k]) == int ? self[k] >= 0 : isQuantity(self[k]) && !self[k].startsWith('-'))"
                          message: "resources.limits are amounts such as 500m, 2Gi or 2G"
                      additionalProperties:
                        anyOf: [{type: integer}, {type: string}]
                        x-kubernetes-int-or-string: true
                auth:
                  description: Who may log in, and what each may do. Without it the operator leaves users and roles alone.
                  type: object
                  properties:
                    enabled:
                      description: Whether clients have to log in. It is switched on when all users and roles are there.
                      type: boolean
                      default: true
                    rootPasswordSecretName:
                      description: Secret whose key password has root's. Without it one is drawn.
                      type: string
                      minLength: 1
                      maxLength: 253
                    roles:
                      description: What users may do.
                      type: array
                      maxItems: 100
                      x-kubernetes-list-type: map
                      x-kubernetes-list-map-keys: [name]
                      items:
                        type: object
                        required: [name]
                        properties:
                          name: {type: string, minLength: 1, maxLength: 63}
                          permissions:
                            type: array
                            maxItems: 100
                            x-kubernetes-list-type: atomic
                            items:
                              type: object
                              x-kubernetes-validations:
                                - rule: "has(self.prefix) != has(self.key) && (has(self.key) || !has(self.rangeEnd))"
                                  message: "auth.roles: a permission has either prefix, or key and perhaps rangeEnd"
                              properties:
                                access: {type: string, enum: [Read, Write, ReadWrite], default: ReadWrite}
                                prefix: {type: string, maxLength: 1024}
                                key: {type: string, minLength: 1, maxLength: 1024}
                                rangeEnd: {type: string, maxLength: 1024}
                    users:
                      description: >-
                        Who logs in, besides root. The Secret CLUSTER-user-NAME has what an application needs for it: host, port,
                        uri, username, password, and certificates. A user that is taken out of the list is deleted.
                      type: array
                      maxItems: 100
                      x-kubernetes-list-type: map
                      x-kubernetes-list-map-keys: [name]
                      items:
                        type: object
                        required: [name]
                        x-kubernetes-validations:
                          - rule: self.name != 'root'
                            message: "auth.users: root is always there"
                        properties:
                          name: {type: string, maxLength: 63, pattern: '^[a-z0-9]([-a-z0-9]*[a-z0-9])?$'}
                          roles:
                            type: array
                            maxItems: 32
                            x-kubernetes-list-type: set
                            items: {type: string, maxLength: 63}
                          passwordSecretName: {type: string, minLength: 1, maxLength: 253}
                pod:
                  description: What is added to the members' pods.
                  type: object
                  properties:
                    labels:
                      description: Beside the operator's own.
                      type: object
                      maxProperties: 32
                      additionalProperties: {type: string, maxLength: 63}
                      x-kubernetes-validations:
                        - rule: >-
                            self.all(k, k.matches('^([a-z0-9]([-.a-z0-9]*[a-z0-9])?/)?[A-Za-z0-9]([-_.A-Za-z0-9]{0,61}[A-Za-z0-9])?$') &&
                            self[k].matches('^([A-Za-z0-9]([-_.A-Za-z0-9]*[A-Za-z0-9])?)?$'))
                          message: "pod.labels must be labels: names and values of at most 63 characters"
                    annotations:
                      description: Beside the operator's own.
                      type: object
                      maxProperties: 32
                      additionalProperties: {type: string, maxLength: 4096}
                    serviceAccountName:
                      description: >-
                        ServiceAccount of the members, and of a restore, which runs in the first member's pod. Defaults to the
                        namespace's default account. Changing it restarts the members.
                      type: string
                      maxLength: 253
                      pattern: ^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$
                    env:
                      description: >-
                        Extra environment variables for the members and for a restore, as in a container. Names that start with
                        RAFTKV_ or ETCD_ are rejected. Changing them restarts the members.
                      type: array
                      maxItems: 32
                      x-kubernetes-list-type: map
                      x-kubernetes-list-map-keys: [name]
                      items:
                        type: object
                        required: [name]
                        x-kubernetes-validations:
                          - rule: "!self.name.matches('^(RAFTKV_|ETCD_|(POD_IP|POD_NAME|NODE_NAME)$)')"
                            message: "pod.env: RAFTKV_*, ETCD_*, POD_IP, POD_NAME and NODE_NAME are reserved; set flags in options.extraArgs"
                          - rule: "!has(self.value) || !has(self.valueFrom)"
                            message: "pod.env: a variable has both value and valueFrom; remove one of them"
                        properties:
                          name: {type: string, maxLength: 253, pattern: '^[A-Za-z_][A-Za-z0-9_]*$'}
                          value: {type: string, maxLength: 2048}
                          valueFrom:
                            type: object
                            minProperties: 1
                            maxProperties: 1
                            properties:
                              secretKeyRef:
                                type: object
                                required: [name, key]
                                properties:
                                  name: {type: string, minLength: 1, maxLength: 253}
                                  key: {type: string, minLength: 1, maxLength: 253}
                                  optional: {type: boolean}
                              configMapKeyRef:
                                type: object
                                required: [name, key]
                                properties:
                                  name: {type: string, minLength: 1, maxLength: 253}
                                  key: {type: string, minLength: 1, maxLength: 253}
                                  optional: {type: boolean}
                              fieldRef:
                                type: object
                                required: [fieldPath]
                                properties:
                                  apiVersion: {type: string, enum: [v1]}
                                  fieldPath: {type: string, minLength: 1, maxLength: 512}
                              resourceFieldRef:
                                type: object
                                required: [resource]
                                properties:
                                  resource: {type: string, minLength: 1, maxLength: 253}
                                  divisor: {type: string, maxLength: 32}
                helperPods:
                  description: >-
                    Settings for the pods that are not members: backup, backup deletion, archive and follower pods. Changing them
                    restarts no member.
                  type: object
                  properties:
                    labels:
                      description: Extra labels for helper pods, for example sidecar.istio.io/inject. The operator's own labels take precedence.
                      type: object
                      maxProperties: 32
                      additionalProperties: {type: string, maxLength: 63}
                      x-kubernetes-validations:
                        - rule: >-
                            self.all(k, k.matches('^([a-z0-9]([-.a-z0-9]*[a-z0-9])?/)?[A-Za-z0-9]([-_.A-Za-z0-9]{0,61}[A-Za-z0-9])?$') &&
                            self[k].matches('^([A-Za-z0-9]([-_.A-Za-z0-9]*[A-Za-z0-9])?)?$') && !k.startsWith('raftkv.dev/'))
                          message: "helperPods.labels must be valid Kubernetes labels without the prefix raftkv.dev/"
                    annotations:
                      description: Extra annotations for helper pods, for example linkerd.io/inject.
                      type: object
                      maxProperties: 32
                      additionalProperties: {type: string, maxLength: 4096}
                    serviceAccountName:
                      description: >-
                        ServiceAccount of helper pods, for example an account bound to a cloud role that may access the backup
                        bucket. Defaults to the namespace's default account.
                      type: string
                      maxLength: 253
                      pattern: ^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$
                    resources:
                      description: Compute resources of each container. A backup's own spec.resources takes precedence.
                      type: object
                      x-kubernetes-validations:
                        - rule: >-
                            !has(self.requests) || !has(self.limits) || ['cpu', 'memory'].all(k, !(k in self.requests) ||
                            !(k in self.limits) || !isQuantity(string(self.requests[k])) || !isQuantity(string(self.limits[k])) ||
                            quantity(string(self.requests[k])).compareTo(quantity(string(self.limits[k]))) <= 0)
                          message: "resources: no request can be above its limit"
                      properties:
                        requests:
                          description: Resources reserved for each helper container.
                          type: object
                          maxProperties: 16
                          x-kubernetes-validations:
                            - rule: "self.all(k, type(self[k]) == int ? self[k] >= 0 : isQuantity(self[k]) && !self[k].startsWith('-'))"
                              message: "resources.requests are amounts such as 500m, 2Gi or 2G"
                          additionalProperties:
                            anyOf: [{type: integer}, {type: string}]
                            x-kubernetes-int-or-string: true
                        limits:
                          description: Maximum resources that each helper container may use.
                          type: object
                          maxProperties: 16
                          x-kubernetes-validations:
                            - rule: "self.all(k, type(self[k]) == int ? self[k] >= 0 : isQuantity(self[k]) && !self[k].startsWith('-'))"
                              message: "resources.limits are amounts such as 500m, 2Gi or 2G"
                          additionalProperties:
                            anyOf: [{type: integer}, {type: string}]
                            x-kubernetes-int-or-string: true
                    tolerations:
                      description: Tolerations of helper pods. Defaults to scheduling.tolerations.
                      type: array
                      maxItems: 32
                      x-kubernetes-list-type: atomic
                      items:
                        type: object
                        properties:
                          key: {type: string, maxLength: 317}
                          operator: {type: string, enum: [Exists, Equal]}
                          value: {type: string, maxLength: 63}
                          effect: {type: string, enum: [NoSchedule, PreferNoSchedule, NoExecute]}
                          tolerationSeconds: {type: integer, format: int64}
                service:
                  description: The Service for clients, named after the cluster.
                  type: object
                  properties:
                    type:
                      description: >-
                        ClusterIP where it is not set. NodePort and LoadBalancer let clients in from outside; they reach the
                        Service, not single members.
                      type: string
                      enum: [ClusterIP, NodePort, LoadBalancer]
                    labels:
                      description: Beside the operator's own.
                      type: object
                      maxProperties: 32
                      additionalProperties: {type: string, maxLength: 63}
                      x-kubernetes-validations:
                        - rule: >-
                            self.all(k, k.matches('^([a-z0-9]([-.a-z0-9]*[a-z0-9])?/)?[A-Za-z0-9]([-_.A-Za-z0-9]{0,61}[A-Za-z0-9])?$') &&
                            self[k].matches('^([A-Za-z0-9]([-_.A-Za-z0-9]*[A-Za-z0-9])?)?$'))
                          message: "service.labels must be labels: names and values of at most 63 characters"
                    annotations:
                      description: Such as those that a cloud's load balancer is set up by.
                      type: object
                      maxProperties: 32
                      additionalProperties: {type: string, maxLength: 4096}
                networkPolicy:
                  description: >-
                    If set, the operator maintains a NetworkPolicy for the members. Only members may connect to the peer port.
                    Requires a network plugin that enforces policies.
                  type: object
                  required: [clients]
                  properties:
                    clients:
                      description: >-
                        Sources that may connect to the client port, as in a NetworkPolicy's from list. The operator, the members
                        and the cluster's helper pods are always allowed. An empty list allows no other client.
                      type: array
                      maxItems: 32
                      x-kubernetes-list-type: atomic
                      items:
                        type: object
                        minProperties: 1
                        x-kubernetes-validations:
                          - rule: "!has(self.ipBlock) || (!has(self.podSelector) && !has(self.namespaceSelector))"
                            message: "networkPolicy: ipBlock cannot be combined with a selector; list them as separate entries"
                        properties:
                          podSelector:
                            type: object
                            properties:
                              matchLabels:
                                type: object
                                maxProperties: 32
                                additionalProperties: {type: string, maxLength: 63}
                              matchExpressions:
                                type: array
                                maxItems: 16
                                x-kubernetes-list-type: atomic
                                items:
                                  type: object
                                  required: [key, operator]
                                  properties:
                                    key: {type: string, minLength: 1, maxLength: 317}
                                    operator: {type: string, enum: [In, NotIn, Exists, DoesNotExist]}
                                    values: {type: array, maxItems: 64, items: {type: string, maxLength: 63}}
                          namespaceSelector:
                            type: object
                            properties:
                              matchLabels:
                                type: object
                                maxProperties: 32
                                additionalProperties: {type: string, maxLength: 63}
                              matchExpressions:
                                type: array
                                maxItems: 16
                                x-kubernetes-list-type: atomic
                                items:
                                  type: object
                                  required: [key, operator]
                                  properties:
                                    key: {type: string, minLength: 1, maxLength: 317}
                                    operator: {type: string, enum: [In, NotIn, Exists, DoesNotExist]}
                                    values: {type: array, maxItems: 64, items: {type: string, maxLength: 63}}
                          ipBlock:
                            type: object
                            required: [cidr]
                            properties:
                              cidr: {type: string, maxLength: 49, pattern: '^[0-9a-fA-F:.]+/[0-9]{1,3}$'}
                              except: {type: array, maxItems: 32, items: {type: string, maxLength: 49, pattern: '^[0-9a-fA-F:.]+/[0-9]{1,3}$'}}
                    metrics:
                      description: Sources that may connect to the metrics port, in the same format. If unset, every source is allowed.
                      type: array
                      maxItems: 32
                      x-kubernetes-list-type: atomic
                      items:
                        type: object
                        minProperties: 1
                        x-kubernetes-validations:
                          - rule: "!has(self.ipBlock) || (!has(self.podSelector) && !has(self.namespaceSelector))"
                            message: "networkPolicy: ipBlock cannot be combined with a selector; list them as separate entries"
                        properties:
                          podSelector:
                            type: object
                            properties:
                              matchLabels:
                                type: object
                                maxProperties: 32
                                additionalProperties: {type: string, maxLength: 63}
                              matchExpressions:
                                type: array
                                maxItems: 16
                                x-kubernetes-list-type: atomic
                                items:
                                  type: object
                                  required: [key, operator]
                                  properties:
                                    key: {type: string, minLength: 1, maxLength: 317}
                                    operator: {type: string, enum: [In, NotIn, Exists, DoesNotExist]}
                                    values: {type: array, maxItems: 64, items: {type: string, maxLength: 63}}
                          namespaceSelector:
                            type: object
                            properties:
                              matchLabels:
                                type: object
                                maxProperties: 32
                                additionalProperties: {type: string, maxLength: 63}
                              matchExpressions:
                                type: array
                                maxItems: 16
                                x-kubernetes-list-type: atomic
                                items:
                                  type: object
                                  required: [key, operator]
                                  properties:
                                    key: {type: string, minLength: 1, maxLength: 317}
                                    operator: {type: string, enum: [In, NotIn, Exists, DoesNotExist]}
                                    values: {type: array, maxItems: 64, items: {type: string, maxLength: 63}}
                          ipBlock:
                            type: object
                            required: [cidr]
                            properties:
                              cidr: {type: string, maxLength: 49, pattern: '^[0-9a-fA-F:.]+/[0-9]{1,3}$'}
                              except: {type: array, maxItems: 32, items: {type: string, maxLength: 49, pattern: '^[0-9a-fA-F:.]+/[0-9]{1,3}$'}}
                scheduling:
                  description: Which hosts may carry members.
                  type: object
                  default: {}
                  properties:
                    antiAffinity:
                      description: >-
                        Whether two members may share a host: Required (never) or Preferred (when there is no other).
                      type: string
                      enum: [Required, Preferred]
                      default: Required
                    leaveHosts:
                      description: >-
                        Nodes that members are to leave, by name: each moves with its disk where it can, else another one
                        takes its place.
                      type: array
                      maxItems: 50
                      x-kubernetes-list-type: set
                      items: {type: string, minLength: 1, maxLength: 253, pattern: "^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$"}
                    nodeSelector:
                      description: Labels that a host must have.
                      type: object
                      maxProperties: 32
                      additionalProperties: {type: string, maxLength: 63}
                      x-kubernetes-validations:
                        - rule: >-
                            self.all(k, k.matches('^([a-z0-9]([-.a-z0-9]*[a-z0-9])?/)?[A-Za-z0-9]([-_.A-Za-z0-9]{0,61}[A-Za-z0-9])?$') &&
                            self[k].matches('^([A-Za-z0-9]([-_.A-Za-z0-9]*[A-Za-z0-9])?)?$'))
                          message: "scheduling.nodeSelector must be labels: names and values of at most 63 characters"
                    nodeAffinity:
                      description: Node affinity of the members, as in a pod but without matchFields. Changing it restarts the members.
                      type: object
                      properties:
                        requiredDuringSchedulingIgnoredDuringExecution:
                          description: Members run only on nodes that match.
                          type: object
                          required: [nodeSelectorTerms]
                          properties:
                            nodeSelectorTerms:
                              description: A member's node must match at least one of these terms. Terms support matchExpressions only.
                              type: array
                              minItems: 1
                              maxItems: 8
                              x-kubernetes-list-type: atomic
                              items:
                                type: object
                                required: [matchExpressions]
                                properties:
                                  matchExpressions:
                                    type: array
                                    minItems: 1
                                    maxItems: 16
                                    x-kubernetes-list-type: atomic
                                    items:
                                      type: object
                                      required: [key, operator]
                                      properties:
                                        key: {type: string, minLength: 1, maxLength: 317}
                                        operator: {type: string, enum: [In, NotIn, Exists, DoesNotExist, Gt, Lt]}
                                        values: {type: array, maxItems: 64, items: {type: string, maxLength: 63}}
                        preferredDuringSchedulingIgnoredDuringExecution:
                          description: Weighted terms for the nodes that the scheduler should prefer, as in a pod.
                          type: array
                          maxItems: 8
                          x-kubernetes-list-type: atomic
                          items:
                            type: object
                            required: [weight, preference]
                            properties:
                              weight: {type: integer, format: int32, minimum: 1, maximum: 100}
                              preference:
                                type: object
                                required: [matchExpressions]
                                properties:
                                  matchExpressions:
                                    type: array
                                    minItems: 1
                                    maxItems: 16
                                    x-kubernetes-list-type: atomic
                                    items:
                                      type: object
                                      required: [key, operator]
                                      properties:
                                        key: {type: string, minLength: 1, maxLength: 317}
                                        operator: {type: string, enum: [In, NotIn, Exists, DoesNotExist, Gt, Lt]}
                                        values: {type: array, maxItems: 64, items: {type: string, maxLength: 63}}
                    priorityClassName:
                      description: How important the pods are, by a PriorityClass.
                      type: string
                      maxLength: 253
                    topologySpreadConstraints:
                      description: >-
                        How evenly the members are spread, such as over zones, as in a pod; they themselves are counted.
                      type: array
                      maxItems: 8
                      x-kubernetes-list-type: atomic
                      items:
                        type: object
                        required: [maxSkew, topologyKey, whenUnsatisfiable]
                        properties:
                          maxSkew: {type: integer, format: int32, minimum: 1}
                          topologyKey: {type: string, minLength: 1, maxLength: 317}
                          whenUnsatisfiable: {type: string, enum: [DoNotSchedule, ScheduleAnyway]}
                    tolerations:
                      description: Taints of hosts that members put up with.
                      type: array
                      maxItems: 32
                      x-kubernetes-list-type: atomic
                      items:
                        type: object
                        properties:
                          key: {type: string, maxLength: 317}
                          operator: {type: string, enum: [Exists, Equal]}
                          value: {type: string, maxLength: 63}
                          effect: {type: string, enum: [NoSchedule, PreferNoSchedule, NoExecute]}
                          tolerationSeconds: {type: integer, format: int64}
            status:
              description: What is.
              type: object
              properties:
                observedGeneration: {description: The generation of the spec that all of this is about., type: integer, format: int64}
                phase:
                  description: >-
                    Bootstrapping, Following, TakingOver, Running, Scaling, Updating, Recovering, Hibernating, Hibernated, Waking,
                    Paused, Stalled or Deleting.
                  type: string
                message:
                  description: The state in one sentence.
                  type: string
                replicas: {description: Members., type: integer, format: int32}
                readyReplicas: {description: Members that are ready., type: integer, format: int32}
                votingMembers: {description: Members that vote., type: integer, format: int32}
                selector: {description: Labels of the pods., type: string}
                quorum:
                  description: Safe, Critical (one more loss would cost the quorum), Lost or Unknown.
                  type: string
                clusterID: {description: Id that was issued once., type: string}
                leader: {description: 'The leading member; empty: none answers.', type: string}
                term: {description: Raft's term., type: integer, format: int64}
                version: {description: What the members run., type: string}
                featureLevel:
                  description: What all members can do together. It rises when an upgrade becomes final, and never falls.
                  type: integer
                  format: int32
                oldestVersion: {description: The oldest version that can still be started., type: string}
                durability:
                  description: What an acknowledged write survives, by the weakest member.
                  type: string
                identity:
                  description: >-
                    What was issued once (cluster id, numbers, which member id belongs to which disk). Written by the
                    operator by compare-and-swap; not to be edited.
                  type: object
                  required: [clusterID, phase, nextNumber]
                  properties:
                    clusterID: {type: string}
                    phase: {type: string, enum: [Latched, Opened]}
                    nextNumber: {type: integer, format: int32}
                    founder: {type: integer, format: int32}
                    origin: {type: string}
                    givenUp: {type: string}
                    declined: {type: string}
                    untried: {type: boolean}
                    rewinding: {type: boolean}
                    lastBackup: {type: string}
                    lastRevision: {type: integer, format: int64}
                    revisionSteps: {type: integer, format: int64}
                    clients: {type: string}
                    asleep: {type: boolean}
                    defaults:
                      description: What this cluster has where its spec says nothing, as it was when the cluster was made.
                      type: object
                      properties:
                        image: {type: string}
                        storageSize: {type: string}
                        retentionTime: {type: string}
                        retentionRevisions: {type: string}
                    superseded:
                      type: array
                      x-kubernetes-list-type: atomic
                      items: {type: string}
                    members:
                      type: array
                      x-kubernetes-list-type: map
                      x-kubernetes-list-map-keys: [number]
                      items:
                        type: object
                        required: [number]
                        properties:
                          number: {type: integer, format: int32}
                          memberID: {type: string}
                          diskUUID: {type: string}
                          condemned: {type: string}
                recovery:
                  description: While no leader answers, what is left of the cluster, and the way on.
                  type: object
                  properties:
                    clusterID: {type: string}
                    member: {description: Who has most of those whose disk can be had., type: string}
                    message: {type: string}
                    command: {description: 'What gives this cluster up and goes on with that member''s data, or is needed before.', type: string}
                    members:
                      type: array
                      x-kubernetes-list-type: map
                      x-kubernetes-list-map-keys: [name]
                      items:
                        type: object
                        required: [name]
                        properties:
                          name: {type: string}
                          disk: {description: Whether it is there., type: string}
                          lastIndex: {description: The last entry of its log., type: integer, format: int64}
                          lastTerm: {type: integer, format: int64}
                          revision: {type: integer, format: int64}
                members:
                  description: Each member, as it is.
                  type: array
                  x-kubernetes-list-type: map
                  x-kubernetes-list-map-keys: [name]
                  items:
                    type: object
                    required: [name]
                    properties:
                      name: {description: As its StatefulSet., type: string}
                      number: {description: In its cluster; never used again., type: integer, format: int32}
                      id: {description: Member id., type: string}
                      role: {description: 'Leader, Voter, Learner, Standby or Removed.', type: string}
                      ready: {description: Whether its pod is ready., type: boolean}
                      host: {description: The host that it runs on., type: string}
                      version: {description: The version that it runs., type: string}
                      durability: {description: What an acknowledged write survives there., type: string}
                      medium: {description: 'Of its log: pmem, file or disk.', type: string}
                      reason: {description: What keeps it from being ready., type: string}
                      message:
                        description: What keeps it from being ready, in the words of whoever knows.
                        type: string
                      notReadySince: {description: Since when it has not been ready., type: string, format: date-time}
                      removedSince: {description: Since when it has been removed., type: string, format: date-time}
                      tls: {description: Whether it takes TLS from clients., type: boolean}
                      missingSince:
                        description: Since when there has been a ground to replace it.
                        type: string
                        format: date-time
                tls:
                  description: How far the members are on the way to TLS, and until when certificates hold; null without TLS.
                  type: object
                  nullable: true
                  properties:
                    clients: {description: "What every member takes from clients: Off, Both or Required.", type: string}
                    peers: {description: The same between members., type: string}
                    clientSecret: {description: The Secret with a certificate for clients and the authorities to check members against., type: string}
                    expires: {description: When the first of them expires., type: string, format: date-time}
                    certificates:
                      description: The Secrets with certificates.
                      type: array
                      x-kubernetes-list-type: map
                      x-kubernetes-list-map-keys: [secret]
                      items:
                        type: object
                        required: [secret]
                        properties:
                          secret: {type: string}
                          expires: {type: string, format: date-time}
                follow:
                  description: >-
                    Progress of bootstrap.follow: the phase (Waiting, Loading, Following, CuttingOver, CutoverFailed,
                    TakingOver, Promoting, PromotionFailed, Done or Ignored), its start time, the next step, and the lag in
                    revisions.
                  type: object
                  nullable: true
                  properties:
                    phase: {type: string}
                    since: {type: string, format: date-time}
                    message: {type: string}
                    revision: {type: integer, format: int64}
                    sourceRevision: {type: integer, format: int64}
                    behind: {type: integer, format: int64}
                secrets:
                  description: The Secrets that hold the cluster's CA and the users' passwords.
                  type: array
                  nullable: true
                  x-kubernetes-list-type: map
                  x-kubernetes-list-map-keys: [name]
                  items:
                    type: object
                    required: [name]
                    properties:
                      name: {description: Name of the Secret., type: string}
                      deletedAt:
                        description: Time at which the operator last found the Secret deleted and created it again.
                        type: string
                        format: date-time
                currentOperation:
                  description: What is under way, about which member, since when; null at rest.
                  type: object
                  nullable: true
                  properties:
                    type: {type: string}
                    member: {type: string}
                    description: {type: string}
                    startedAt: {type: string, format: date-time}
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
