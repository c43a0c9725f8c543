"""The end-to-end tests of etcd that `make etcd-e2e` leaves out, by reason. Names may contain wildcards.

Each "documented difference" is a row of docs/reference/compatibility.md.
"""

EXCLUDED: dict[str, tuple[str, ...]] = {
    "uses the v2 API": ("TestCtlV2*", "TestV2*", "TestUtlCtlV2Backup", "TestConnectionMultiplexing"),
    "reads or writes etcd's own files": (
        "TestCompactHashCheckDetectCorruption*",
        "TestCtlV3DefragOffline*",
        "TestEtcdCorruptHash",
        "TestHTTPLivezReadyzHandler",
        "TestPeriodicCheckDetectsCorruption",
    ),
    "starts from a data directory that etcdutl has restored in etcd's format": (
        "TestIssue6361*",
        "TestRestoreCompactionRevBump",
    ),
    "expects etcd's log texts or log format": (
        "TestBootstrapDefragFlag",
        "TestEtcdDeprecatedFlags",
        "TestEtcdListenMetricsURLsWithMissingClientTLSInfo",
        "TestEtcdPeer*Auth",
        "TestGrpcProxyAutoSync",
        "TestNoErrorLogsDuringNormalOperations",
        "TestServerJsonLogging",
    ),
    "documented difference: the reported version is 3.6": ("TestV3Metrics*ecure", "TestV3CurlCipherSuitesValid"),
    "documented difference: a NOSPACE alarm clears by itself": ("TestCtlV3Alarm",),
    "documented difference: peer URLs cannot be Unix sockets": (
        "TestClusterVersion",
        "TestCtlV3PromotingLearner",
        "TestEtcdUnixPeers",
        "TestMixVersions*",
    ),
    "documented difference: --force-new-cluster requires a confirmation": ("TestForceNewCluster_*",),
    "documented difference: JSON requests do not share one stream limit": ("TestV3Curl_MaxStreams_ReachLimit_*",),
    "documented difference: a member keeps its quorum over its outgoing connections": ("TestHTTPHealthHandler",),
    "fails with Debian's etcd, too": (
        "TestEtcdExampleConfig",
        "TestV3Curl*MissiongLeaderKeyNoTLS",
        "TestV3CurlAuth*",
        "TestV3CurlMaintenanceHash*",
        "TestV3CurlTxn",
    ),
}
