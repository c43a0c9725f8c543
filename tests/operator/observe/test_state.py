"""The claims that no retention policy deletes (M10), and the members whose data is lost."""

from raftkv_operator.api.constants import EXIT_ABSENT, EXIT_CORRUPT, EXIT_PROVEN_LOST
from raftkv_operator.observe.host_view import HostView

from tests.support.operator.states import IN_MEMORY, cases, state


@cases(
    {
        "healthy": ({}, False),
        "corrupt": ({"cluster_identity.members.1.replacement_reason": "Corrupt"}, True),
        "missing directory": ({"claims.1.path_missing": True}, True),
        "unknown member": ({"cluster_identity": None, "claims": {}}, False),
    }
)
def test_claims_that_may_be_salvaged_outlast_the_retention_policy(changes, expected):
    _, observed = state(changes)
    assert observed.must_keep_claims(1) == expected


ABSENT = {"pods.1.exit_code": EXIT_ABSENT}
LOCAL_BUFFER = {"placement.disk_hosts.1": "old", "placement.buffer_hosts.1": "old"}


@cases(
    {
        "no evidence": ({"pods": {}, "cluster_identity": None}, ""),
        "no claim": ({"claims.1": None}, "disk lost"),
        "no volume": ({"claims.1.lost": True}, "disk lost"),
        "corrupt": ({"pods.1.exit_code": EXIT_CORRUPT}, "data corrupt"),
        "release too old": (
            {"pods.1.exit_code": EXIT_CORRUPT, "pods.1.version": "0.1.0", "oldest_version": "0.2.0"},
            "",
        ),
        "marked corrupt": ({"cluster_identity.members.1.replacement_reason": "Corrupt"}, "data corrupt"),
        "entries lost": ({"pods.1.exit_code": EXIT_PROVEN_LOST}, "log buffer lost"),
        "marked lost": ({"cluster_identity.members.1.replacement_reason": "ProvenLost"}, "log buffer lost"),
        "in memory": (IN_MEMORY, ""),
        "in memory, absent": (IN_MEMORY | ABSENT, "log buffer lost"),
        "absent, no StatefulSet": (ABSENT | {"sets": {}}, ""),
        "disk's host deleted": (ABSENT | {"placement.disk_hosts.1": "old"}, "host old was deleted"),
        "disk's host down": ({"placement.disk_hosts.1": "old", "placement.hosts.old": HostView(ready=False)}, ""),
        "buffer's host deleted": (LOCAL_BUFFER, ""),
        "buffer's host deleted, absent": (LOCAL_BUFFER | ABSENT, "host old was deleted"),
    }
)
def test_a_loss_is_permanent_only_if_the_data_cannot_return(changes, expected):
    _, observed = state({"placement.hosts.old": HostView(exists=False)} | changes)
    assert observed.permanent_loss(1) == expected
