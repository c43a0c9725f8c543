"""Encodes and decodes the member attributes and settings that the Raft configuration carries as opaque bytes.

A member's attributes are an encoded ``admin.Identity`` without the cluster ID. The settings are an encoded
``admin.Settings``. As in etcd, a member publishes its name and client URLs through a log command after it starts. The
store keeps those values, and they take precedence over the attributes.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from functools import lru_cache
from typing import NamedTuple

from raftkv_node.pb import admin_pb2, rpc_pb2
from raftkv_node.raft.configuration import Configuration, initial_configuration
from raftkv_node.server.datadir.identity import Identity, Peer, cluster_id, member_id
from raftkv_node.server.membership.preference import LeaderPreference
from raftkv_node.server.membership.roles import RoleSettings

STANDALONE_MAX_VOTERS = 9


@lru_cache(maxsize=1024)
def attributes(encoded: bytes) -> admin_pb2.Identity:
    """Decodes a member's attributes. The result is cached, so the caller must not modify it."""
    return admin_pb2.Identity.FromString(encoded)


@lru_cache(maxsize=64)
def settings(encoded: bytes) -> admin_pb2.Settings:
    """Decodes the replicated settings. The result is cached, so the caller must not modify it."""
    return admin_pb2.Settings.FromString(encoded)


def encode_attributes(identity: admin_pb2.Identity) -> bytes:
    """Encodes a member's attributes for the configuration. Equal content gives equal bytes."""
    kept = admin_pb2.Identity()
    kept.CopyFrom(identity)
    kept.cluster_id = 0
    return kept.SerializeToString(deterministic=True)


def encode_settings(value: admin_pb2.Settings) -> bytes:
    """Encodes the settings for the configuration. Equal content gives equal bytes."""
    return value.SerializeToString(deterministic=True)


def desired_settings(desired: admin_pb2.Settings, current: bytes) -> admin_pb2.Settings:
    """Returns `desired` with the fields from `current` that no caller may change, such as the feature level."""
    kept = admin_pb2.Settings()
    kept.CopyFrom(desired)
    kept.ClearField("restart")
    if settings(current).HasField("restart"):
        kept.restart.CopyFrom(settings(current).restart)
    kept.feature_level, kept.min_revision = settings(current).feature_level, settings(current).min_revision
    return kept


def role_settings(encoded: bytes) -> RoleSettings:
    """Decodes the settings that role decisions depend on."""
    value = settings(encoded)
    return RoleSettings(
        replicas=value.replicas,
        max_voters=value.max_voters or 5,
        promote_after_seconds=value.promote_after_milliseconds / 1000,
        leaving=frozenset(value.leaving),
    )


def zones(configuration: Configuration) -> dict[int, str]:
    """Returns each member's zone: from the operator's settings, or else from its identity. Empty if unknown."""
    listed = settings(configuration.settings).zones
    return {
        member: listed[member] if member in listed else attributes(encoded).zone
        for member, encoded in configuration.members.items()
    }


@lru_cache(maxsize=64)
def leader_preference(encoded: bytes) -> LeaderPreference:
    """Decodes the leader preference. An invalid value that was never validated counts as no preference."""
    try:
        return LeaderPreference.parse(settings(encoded).leader_preference)
    except ValueError:
        return LeaderPreference()


def peer_urls(configuration: Configuration, own_id: int) -> dict[int, str]:
    """Returns the peer URLs of the other members, by member ID."""
    return {
        member: attributes(encoded).peer_url
        for member, encoded in configuration.members.items()
        if member != own_id and attributes(encoded).peer_url
    }


def peer_url(configuration: Configuration, member: int) -> str:
    """Returns a member's peer URL, or an empty string if it is not in the configuration."""
    encoded = configuration.members.get(member)
    return "" if encoded is None else attributes(encoded).peer_url


def bindings(configuration: Configuration) -> dict[int, bytes]:
    """Returns the disk UUIDs by member ID, for the members whose binding is in the configuration (M4)."""
    return {
        member: attributes(encoded).disk_uuid
        for member, encoded in configuration.members.items()
        if attributes(encoded).disk_uuid
    }


def to_proto(identity: Identity) -> admin_pb2.Identity:
    """Converts an identity to its admin API message."""
    return admin_pb2.Identity(
        cluster_id=identity.cluster_id,
        member_id=identity.member_id,
        number=identity.number,
        disk_uuid=identity.disk_uuid,
        name=identity.name,
        peer_url=identity.peer_url,
        client_urls=identity.client_urls,
        zone=identity.zone,
    )


def from_proto(
    identity: admin_pb2.Identity, initial: bytes = b"", peers: Iterable[admin_pb2.Identity] = ()
) -> Identity:
    """Builds the identity that Bootstrap (with an initial configuration) or Join (with peers) requests."""
    return Identity(
        disk_uuid=identity.disk_uuid,
        number=identity.number,
        name=identity.name,
        cluster_id=identity.cluster_id,
        member_id=identity.member_id,
        peer_url=identity.peer_url,
        client_urls=tuple(identity.client_urls),
        zone=identity.zone,
        operated=True,
        founding=initial,
        peers=tuple(
            Peer(peer.member_id, peer.peer_url, peer.disk_uuid)
            for peer in peers
            if peer.member_id != identity.member_id
        ),
    )


def bootstrap_configuration(identity: admin_pb2.Identity, desired: admin_pb2.Settings) -> Configuration:
    """Returns the initial configuration of a cluster that the operator bootstraps. It has one voter."""
    return initial_configuration({identity.member_id: encode_attributes(identity)}, encode_settings(desired))


class InitialCluster(NamedTuple):
    """The IDs and initial configuration of a standalone cluster. Every initial member derives them from the same
    flags."""

    cluster_id: int
    configuration: Configuration
    ids: Mapping[str, int]
    """Member IDs by name."""


def initial_cluster_of(
    initial_cluster: Iterable[tuple[str, tuple[str, ...]]], token: str, feature_level: int = 0, min_revision: int = 0
) -> InitialCluster:
    """Derives the IDs and the initial configuration from ``--initial-cluster``.

    All listed members are voters, and the cluster is open to clients as soon as it has reached `min_revision`.
    """
    listed = list(initial_cluster)
    ids = {name: member_id(urls, token) for name, urls in listed}
    members = {
        ids[name]: encode_attributes(admin_pb2.Identity(member_id=ids[name], name=name, peer_url=urls[0]))
        for name, urls in listed
    }
    standalone = admin_pb2.Settings(
        replicas=0,
        max_voters=STANDALONE_MAX_VOTERS,
        opened=True,
        feature_level=feature_level,
        min_revision=min_revision,
    )
    return InitialCluster(cluster_id(ids.values()), initial_configuration(members, encode_settings(standalone)), ids)


def member_list(configuration: Configuration, published: Mapping[int, rpc_pb2.Member]) -> list[rpc_pb2.Member]:
    """Returns the members in etcd's API format, sorted by ID."""
    result = []
    for member in sorted(configuration.members):
        known, announced = attributes(configuration.members[member]), published.get(member)
        result.append(
            rpc_pb2.Member(
                ID=member,
                name=announced.name if announced else known.name,
                peerURLs=[known.peer_url],
                clientURLs=announced.clientURLs if announced else known.client_urls,
                isLearner=not configuration.is_voter(member),
            )
        )
    return result
