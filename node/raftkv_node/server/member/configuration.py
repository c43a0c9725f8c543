"""Applies changes of the Raft configuration to a member: its peers, removed members and the feature level."""

from __future__ import annotations

from collections.abc import Callable

from raftkv_node.config.node_config import NodeConfig
from raftkv_node.raft.configuration import Configuration
from raftkv_node.raft.raft import Raft
from raftkv_node.releases import FIRST_RELEASE
from raftkv_node.server.datadir import newer_data
from raftkv_node.server.datadir.feature_level import FeatureLevelFile
from raftkv_node.server.datadir.identity import Identity
from raftkv_node.server.membership.members import peer_url, peer_urls, settings
from raftkv_node.server.peers.admission import Admission
from raftkv_node.server.peers.links import Peers
from raftkv_node.server.runtime.log import Logger
from raftkv_node.server.runtime.log import member as format_id


def urls_to_dial(configuration: Configuration, identity: Identity) -> dict[int, str]:
    """Returns the peer URLs of the members to which this member keeps a link."""
    own = identity.member_id
    urls = peer_urls(configuration, own)
    if own in configuration.ids:
        return urls
    # A joining member is not in its own configuration until it hears from the leader. Until then it uses the peers that
    # it was given when it joined.
    known = {peer.member_id: peer.peer_url for peer in identity.peers if peer.member_id != own}
    return {peer: url for peer, url in {**known, **urls}.items() if peer not in configuration.removed}


class ConfigurationTracker:
    """Keeps the peer connections and the feature level consistent with the Raft configuration."""

    def __init__(
        self,
        config: NodeConfig,
        own_id: int,
        raft: Raft,
        admission: Admission,
        peers: Peers,
        level_file: FeatureLevelFile,
        logger: Logger,
        on_removed: Callable[[], None],
    ) -> None:
        self._config = config
        self._own_id = own_id
        self._raft = raft
        self._admission = admission
        self._peers = peers
        self.level_file = level_file
        self._logger = logger
        self._on_removed = on_removed
        self.last_committed = Configuration()
        self._just_removed: frozenset[int] = frozenset()
        """Newly removed members. Their connections stay open until the next tick, because a client may have asked one
        of them for its own removal and still waits for the response."""
        self._recorded_url = ""
        """This member's peer URL in the configuration, which the other members dial."""
        self.feature_level = 0
        """The cluster's feature level, which every member supports, from the latest configuration known to be
        committed."""

    def disconnect_removed(self) -> None:
        """Closes the connections to the members that were removed since the last tick."""
        if self._just_removed:
            self._peers.refuse_removed(self._just_removed)
            self._just_removed = frozenset()

    def changed(self, configuration: Configuration, identity: Identity) -> None:
        """Updates the peer connections and the members' disk bindings after a new configuration takes effect."""
        self._check_peer_url(configuration)
        self._admission.configured(configuration)
        self._peers.set_members(urls_to_dial(configuration, identity))
        if self._raft.is_leader:
            self._peers.disconnect(self._admission.too_old)

    def _check_peer_url(self, configuration: Configuration) -> None:
        """Warns if this member's peer URL in the configuration is not one that it advertises.

        A member that cannot be dialed communicates only with the peers that it dials itself. Two such members can never
        communicate with each other.
        """
        recorded = peer_url(configuration, self._own_id)
        if recorded == self._recorded_url:
            return
        self._recorded_url = recorded
        advertised = [address.url for address in self._config.initial_advertise_peer_urls]
        if recorded and recorded not in advertised:
            self._logger.warn(
                "the cluster has a different peer URL for this member than it advertises",
                recorded=recorded,
                advertised=",".join(advertised),
                repair=f"etcdctl member update {format_id(self._own_id)} --peer-urls={advertised[0]}",
            )

    def committed(self, configuration: Configuration) -> None:
        """Acts on the parts of a configuration that are irreversible once committed: removals and the feature level."""
        removed, removed_before = configuration.removed, self.last_committed.removed
        self.last_committed = configuration
        if removed != removed_before:
            self._just_removed |= removed - removed_before
            self._admission.forget(removed)
            if self._own_id in removed:
                self._on_removed()
        self.update_feature_level(configuration)

    def update_feature_level(self, committed: Configuration) -> None:
        """Adopts a higher feature level from the committed configuration, and disconnects peers that lack it (L4).

        The level never decreases. Raises `Newer` if this member does not support the level.
        """
        level = settings(committed.settings).feature_level
        if level > self.feature_level:
            newer_data.check_configuration(committed.encode())
            self.feature_level = level
            self._level_changed(level)
            self._peers.disconnect(self._admission.too_old)

    def _level_changed(self, level: int) -> None:
        """Logs and records the feature level, when the cluster reaches it or when this member starts."""
        self._logger.info(
            "using the feature level of the cluster", reached=level, oldest_release=FIRST_RELEASE.get(level, "unknown")
        )
        self.level_file.raised(level)
