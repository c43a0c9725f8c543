"""The evidence that a source was down."""

import time
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest
from raftkv_node.follow.lost_source import LostSource
from raftkv_node.follow.outage import MAX_RETURN_SECONDS, Process, doubt_outage, read_process
from raftkv_node.follow.promotion import promote
from raftkv_node.follow.target import FOLLOWING, Target
from raftkv_node.pb.admin_pb2 import FollowState
from raftkv_node.remote.client import Remote, RemoteError, Unreachable

from tests.support.client.secure import secure_cluster
from tests.support.engine.certificates import CertificateAuthority

PROMOTED_SECONDS_AGO = 3600
LATE = MAX_RETURN_SECONDS + 1


@pytest.mark.parametrize(
    ("members", "doubt"),
    [
        ([(1, 5, True, 1), (2, 5, False, 1), (3, 4, False, 1)], ""),
        ([(1, 900, True, 1), (2, 5, False, 1)], ""),
        ([(1, 5, True, 1), (2, 5, False, 1), (3, 4000, False, 1)], "since before the promotion"),
        ([(1, 60, True, 2), (2, 40, False, 1), (3, 20, False, 1)], "one at a time"),
        ([(1, 60, True, 1), (2, 59.5, False, 2), (3, 20, False, 1)], "one at a time"),
        ([(1, LATE, True, 1), (2, LATE, False, 1), (3, 5, False, 1)], "without being reachable"),
        ([(1, 60, False, 1), (2, 40, False, 1)], "do not report"),
        ([(1, 5, True, 1), (1, 5, True, 1), (9, 5, False, 1)], "do not report"),
        ([], "do not report"),
    ],
)
def test_only_a_recent_start_of_a_whole_majority_proves_an_outage(members, doubt):
    found = doubt_outage([Process(*member) for member in members], {1, 2, 3}, PROMOTED_SECONDS_AGO)
    assert found is None if not doubt else doubt in found.text and found.is_final == (doubt != "do not report")


@pytest.mark.slow
def test_a_member_with_tls_reports_its_uptime_and_a_wrong_ca_does_not_make_it_lost(tmp_path):
    began = time.monotonic()
    with secure_cluster(tmp_path, 1) as source:
        process = read_process(source.urls[0], source.access)
        assert (process.is_leader, process.leaders_seen) == (True, 1)
        assert -1 < process.uptime_seconds < time.monotonic() - began + 1

        distrusting = replace(source.access, cacert=Path(CertificateAuthority(tmp_path, "other").file))
        assert read_process(source.urls[0], distrusting) is None
        with pytest.raises(Unreachable) as failed:
            Remote(distrusting).read_header()
    replica = Mock()
    Target(replica).report_source_problem(failed.value)
    problem = replica.call.call_args.args[2].source_problem
    assert "cacert" in problem.error and not problem.is_unreachable


@pytest.mark.slow
def test_a_wrong_ca_refuses_a_promotion_and_is_reported_after_one(tmp_path):
    replica, progress = Mock(), Mock()
    replica.call.return_value = FollowState(phase=FOLLOWING, source_cluster_id=1, position=bytes(12))
    target = Target(replica)
    target.fetch_state()
    with secure_cluster(tmp_path, 1) as source:
        distrusting = replace(source.access, cacert=Path(CertificateAuthority(tmp_path, "other").file))
        LostSource(distrusting, target, progress).check()
        assert "cacert" in replica.call.call_args.args[2].source_problem.error
        with pytest.raises(RemoteError, match=r"the source is still running.*cacert"):
            promote(target, progress, None, distrusting)
