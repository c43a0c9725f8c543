"""The defaults of the custom resources' ``spec`` fields.

The operator applies them itself, because an object that was stored under an older CRD may lack a field.

Generated from ``deploy/crd*.yaml`` by ``make generate``. Do not edit.
"""

from typing import Final

# RaftKVCluster
IMAGE_PULL_POLICY: Final = "IfNotPresent"
PAUSED: Final = False
CONSENSUS_MAX_VOTERS: Final = 5
CONSENSUS_PROMOTE_AFTER: Final = "30s"
CONSENSUS_HEARTBEAT_INTERVAL: Final = "100ms"
CONSENSUS_ELECTION_TIMEOUT: Final = "1s"
LOG_BUFFER_MEDIUM: Final = "Disk"
LOG_BUFFER_SIZE: Final = "64Mi"
LOG_BUFFER_MINIMUM_DURABILITY: Final = "power"
LOG_BUFFER_DRAIN_INTERVAL: Final = "100ms"
LOG_BUFFER_DRAIN_SIZE: Final = "8Mi"
STORAGE_RETENTION_POLICY_WHEN_DELETED: Final = "Retain"
DEFRAGMENTATION_MIN_RECLAIMABLE: Final = "256Mi"
DEFRAGMENTATION_MIN_RECLAIMABLE_PERCENT: Final = 50
DEFRAGMENTATION_MIN_INTERVAL: Final = "24h"
NODE_LOSS_POLICY_REPLACE_AFTER: Final = "10m"
OPTIONS_AUTO_COMPACTION_MODE: Final = "Periodic"
SCHEDULING_ANTI_AFFINITY: Final = "Required"

# RaftKVBackup
BACKUP_DELETION_POLICY: Final = "Retain"
BACKUP_DEADLINE: Final = "6h"

# RaftKVBackupSchedule
SCHEDULE_TIME_ZONE: Final = "UTC"
SCHEDULE_SUSPEND: Final = False
SCHEDULE_IMMEDIATE: Final = False
SCHEDULE_DEADLINE: Final = "6h"
SCHEDULE_ARCHIVE_EVERY: Final = "5s"
SCHEDULE_ARCHIVE_SNAPSHOT_EVERY: Final = "1d"
