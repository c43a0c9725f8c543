"""Starts, runs and stops the `raftkv node` process.

A failed start prints one sentence to standard error and exits with a code that identifies the cause: 64 for invalid
flags, the log's own codes for the cases that D10 distinguishes, and 70 if a port, directory or file cannot be used.
Nothing is sent before the log is open.

SIGTERM and SIGINT start a graceful shutdown. The member transfers leadership and finishes in-flight calls within a time
limit. Then the backend commits, and the log is drained and marked clean (D9). A fatal error, such as a broken invariant
or a failed log or store, exits immediately with code 72, like a crash. A damaged backend instead puts the
member into repair mode (`repair_mode/`).
"""

from __future__ import annotations

import contextlib
import errno
import faulthandler
import os
import shutil
import signal
import sys
import traceback
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from time import monotonic
from typing import TYPE_CHECKING

from raftkv_node import __version__, _engine, compiled, version_line
from raftkv_node.adr import (
    EXIT_CORRUPT,
    EXIT_MISMATCH,
    EXIT_NEWER,
    EXIT_PROVEN_LOST,
    EXIT_UNUSABLE,
    Environment,
    Files,
    Log,
    LogError,
    LogFailed,
    LogOptions,
    Newer,
    Recovered,
    Refusal,
    Refused,
    os_errors,
)
from raftkv_node.adr import wipe as wipe_log
from raftkv_node.adr.directory_guard import DirectoryGone
from raftkv_node.adr.feature_level import read_feature_level
from raftkv_node.adr.options import SEGMENT_DIRECTORY, is_unrelated
from raftkv_node.adr.ring_cleanup import clean_up_removed_rings
from raftkv_node.adr.ring_directories import wipe_rings
from raftkv_node.adr.ring_file import ring_directory
from raftkv_node.adr.volume import BALLAST_FILE
from raftkv_node.api import gateway
from raftkv_node.api.methods import registrations
from raftkv_node.config import (
    EXIT_USAGE,
    ConfigError,
    NodeConfig,
    Settings,
    check_founding,
    flags_help,
    requested_actions,
)
from raftkv_node.pb import admin_pb2
from raftkv_node.raft import Configuration, ConfigurationTooNew, InvariantViolation, LostLogError
from raftkv_node.server.check_config import check_config
from raftkv_node.server.datadir import damage, data_loss, etcd_guard, newer_data, unfinished_restore, wal_dir
from raftkv_node.server.datadir.dispute import REPLACE_FILE
from raftkv_node.server.datadir.identity import (
    FILE_NAME,
    STALE_DISK_MESSAGE,
    Identity,
    IdentityError,
    has_member,
    load_or_format,
    save,
)
from raftkv_node.server.integrity.deletions.deleted_files import DeletedFiles
from raftkv_node.server.integrity.deletions.start_files import StartFiles
from raftkv_node.server.integrity.divergence.disputes import DataRejected
from raftkv_node.server.member.environment import MemberEnvironment
from raftkv_node.server.member.failure import Failure
from raftkv_node.server.member.storage import log_options, resolve_snapshot_install
from raftkv_node.server.membership.members import attributes, initial_cluster_of
from raftkv_node.server.node.node import Node
from raftkv_node.server.peers.links import DEFERRABLE_FRAMES
from raftkv_node.server.recovery.force_new_cluster import force, is_due
from raftkv_node.server.recovery.recreate import found_anew
from raftkv_node.server.repair_mode.loop import RepairMode
from raftkv_node.server.repair_mode.offline_responder import OfflineResponder, poll_during
from raftkv_node.server.repair_mode.restart import hand_over, restart_process
from raftkv_node.server.request_logs.audit_log import open_audit_output
from raftkv_node.server.runtime import systemd
from raftkv_node.server.runtime.conditions import Condition
from raftkv_node.server.runtime.descriptors import raise_limit
from raftkv_node.server.runtime.garbage_collection import GarbageCollection
from raftkv_node.server.runtime.heap import HeapTrimmer, keep_free_blocks
from raftkv_node.server.runtime.huge_pages import HugePages
from raftkv_node.server.runtime.log import Logger
from raftkv_node.server.runtime.log_outputs import open_logger
from raftkv_node.server.runtime.memory_limit import MemoryBudget, cgroup_memory_limit
from raftkv_node.server.runtime.output import Output, drain, non_blocking_descriptor, outputs
from raftkv_node.server.services.admin import log_buffer_risk
from raftkv_node.server.services.auth_gate import CAPTURED_METADATA
from raftkv_node.server.services.startup_probes import listening_during_start
from raftkv_node.server.space.meter import release_ballast_for_start
from raftkv_node.server.streams.watches import STREAM_QUEUE_HIGH_BYTES
from raftkv_node.server.transport.certificates import Certificates
from raftkv_node.server.transport.listeners import ListenError, connection_limits, open_listeners
from raftkv_node.store.errors import StoreCorrupt, StoreDamaged, StoreError, StoreUnusable
from raftkv_node.util.threads import daemon

EXIT_FAILED = 72
"""Exit code of a node that stopped because it could not continue safely."""
GRPC_OVERHEAD_BYTES = 512 << 10
"""Amount by which a gRPC message may exceed the maximum request size, as in etcd."""
TRANSFER_SECONDS = 2.0
DRAIN_SECONDS = 3.0
MAX_SHUTDOWN_STEP_SECONDS = 10.0
"""Limit for each of those waits under a long election timeout. The log must still be drained within a grace period."""
READY_WAIT_SECONDS = 10.0
"""Maximum wait for a leader before systemd is notified. The first member of a cluster must not time out alone."""
SWITCH_SECONDS = 0.0005
"""Maximum time for which another thread may hold the GIL while the event loop waits. Python's default is 5 ms."""


if TYPE_CHECKING:
    from raftkv_node.server.auth.signed_tokens import SignedTokens


class StartError(Exception):
    """Raised when the node cannot start. Carries a one-sentence message and the exit code."""

    def __init__(self, message: str, exit_code: int = EXIT_UNUSABLE) -> None:
        super().__init__(message)
        self.exit_code = exit_code


def main(arguments: Sequence[str]) -> int:
    """Runs ``raftkv node`` and returns its exit code."""
    if any(argument in ("-h", "-help", "--help") for argument in arguments):
        print(flags_help())
        return 0
    with outputs():
        return _main(arguments)


def _main(arguments: Sequence[str]) -> int:
    try:
        actions = requested_actions(arguments)
        if actions & {"help", "version"}:
            print(flags_help() if "help" in actions else version_line())
            return 0
        settings = Settings(arguments)
        if "check-config" in actions:
            check_config(settings)
            return 0
        config = wal_dir.resolve(settings, settings.checked())
        warnings = settings.warnings(bootstrapping=not has_member(config.data_dir))
    except ConfigError as error:
        return _fail_start(str(error), EXIT_USAGE)
    except OSError as error:
        return _fail_start(os_errors.describe_error(error), EXIT_UNUSABLE)
    logger = open_logger(config)
    for warning in warnings:
        logger.warn("a setting has no effect", setting=",".join(warning.names), reason=warning.reason)
    if config.memory_limit is None:
        config = replace(config, memory_limit=cgroup_memory_limit())
    keep_free_blocks(MemoryBudget.for_limit(config.memory_limit).kept_free_bytes)
    raise_limit()
    deferred = _DeferredSigterm(config, logger)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGTERM})  # `launcher` has blocked it during the imports
    try:
        with deferred.holding_files():
            node = _start(config, logger, deferred)
    except (StartError, LogError, IdentityError) as error:
        return _fail_start(str(error), error.exit_code, config)
    except ConfigError as error:
        return _fail_start(str(error), EXIT_USAGE)
    except Failure as error:
        return _fail_start(str(error), EXIT_FAILED)
    except StoreUnusable as error:
        return _fail_start(str(error), EXIT_UNUSABLE)
    except StoreError as error:
        return _fail_start(str(error), EXIT_CORRUPT, config)
    except BrokenPipeError:
        raise  # the reader of the output has exited
    except OSError as error:
        return _fail_start(os_errors.describe_error(error), EXIT_UNUSABLE)
    except MemoryError:
        return _fail_start("not enough memory to load the data directory: raise the memory limit", EXIT_UNUSABLE)
    except ConfigurationTooNew as error:
        return _fail_start(str(_newer(error)), EXIT_NEWER)
    except (InvariantViolation, LostLogError) as error:
        return _fail_start(f"the log and the backend are inconsistent: {error}", EXIT_CORRUPT, config)
    if node is None:
        return 0
    # Logged only after a successful start, so that a failed start prints a single sentence.
    logger.info("started the member process", version=__version__, compiled=compiled(), **settings.texts())
    return _run(node, logger, deferred.pending)


class _DeferredSigterm(MemberEnvironment):
    """Handles SIGTERM and deleted files during the start of a member.

    A log buffer may be deleted with its pod or its host, so a member that is stopped now must still drain it (D9).
    The signal is normally deferred until the event loop runs. Loading a large database takes longer than a pod's grace
    period, so during that step the member closes its log and exits at once. The store has not been written to.
    """

    def __init__(self, config: NodeConfig, logger: Logger) -> None:
        super().__init__()
        self._config = config
        self._is_starting = True
        self.start_files: StartFiles | None = None
        self._logger = logger
        self._idle_log: Log | None = None
        self.opened_log: tuple[Log, Recovered] | None = None
        """The log stays open for the repair if the store cannot be loaded."""
        self.pending: list[int] = []
        """The signals that the event loop has to handle."""
        signal.signal(signal.SIGTERM, self._handle)

    def _handle(self, number: int, _frame: object) -> None:
        self.pending.append(number)
        self._exit_if_loading()

    def open_log(self, options: LogOptions) -> tuple[Log, Recovered]:
        self.opened_log = super().open_log(options)
        if self._is_starting:
            self.start_files = StartFiles(self._config, self.opened_log[0], self._logger)
        return self.opened_log

    @contextlib.contextmanager
    def holding_files(self) -> Iterator[None]:
        """Saves deleted files if the start fails, and then closes them so that a defragmentation frees its space."""
        try:
            yield
        except Exception:
            self.save_files()
            raise
        finally:
            self._is_starting, self.start_files = False, None

    def save_files(self, is_database_loaded: bool = False) -> None:
        """Blocks until the files that were deleted since the log was opened are saved (D32)."""
        if (files := self.start_files) is not None:
            files.is_database_loaded = is_database_loaded
            with contextlib.suppress(OSError):  # The log and the backend report a failing disk themselves.
                if files.needs_saving():
                    files.save()

    @contextlib.contextmanager
    def loading_store(self, log: Log) -> Iterator[None]:
        self.save_files()  # Loading would otherwise create an empty database.
        self._require_directory()
        self._idle_log = log
        try:
            self._exit_if_loading()
            yield
        finally:
            self._idle_log = None
        self.save_files(is_database_loaded=True)
        self._require_directory()

    def _require_directory(self) -> None:
        if self.start_files is not None:
            self.start_files.require_directory()

    def _exit_if_loading(self) -> None:
        log = self._idle_log
        if log is None or not self.pending:
            return
        self._idle_log = None  # A second signal must not close the log again.
        self.save_files()
        try:
            log.close(clean=True)
        except LogError as error:
            self._logger.error("exiting after a fatal error", reason=str(error))
            _crash(EXIT_FAILED)
        self._logger.info("stopped before the database was loaded")
        drain()
        os._exit(0)  # Another thread may still be loading the store.


def _newer(error: ConfigurationTooNew) -> Newer:
    return Newer("a configuration in the log", str(error))


def _fail_start(message: str, code: int, config: NodeConfig | None = None) -> int:
    if code == EXIT_CORRUPT and config is not None:
        data_loss.keep_log_buffer(config)
    with contextlib.suppress(OSError):  # the exit code matters even if standard error is closed
        print(f"raftkv node: {message}", file=sys.stderr)
    return code


# -- start -------------------------------------------------------------------------------------------------------------


def _start(config: NodeConfig, logger: Logger, environment: _DeferredSigterm) -> Node | None:
    """Creates the node and starts listening.

    Returns None if this run only had to finish a retirement or carry out `--found-anew`, and has done so. Also
    returns None if the node is stopped before it has any data.
    """
    if not (config.data_dir / FILE_NAME).exists():
        check_founding(config)  # before any file is created
        if environment.pending and config.found_anew is None:
            logger.info("stopped before the data directory was created")
            return None
    _create_data_dir(config.data_dir)
    read_feature_level(config.data_dir)  # before reading anything that a newer release may have written
    release_ballast_for_start(config)
    unfinished_restore.abandon(config.data_dir)
    identity = load_or_format(config.data_dir, config.number, config.name, wal_dir.configured_entries(config))
    if identity.retired:
        wipe(config, identity)
        logger.info("this member is retired and its data is deleted")
        return None
    etcd_guard.check(config.data_dir, identity)
    if not _needs_repair_mode(config, identity):
        damage.record_crashes(config.data_dir)
        newer_data.check_store(config.data_dir)
    wal_dir.create(config)
    identity = found_anew(config, identity, _print)
    if config.found_anew is not None:
        return None
    if identity.disowned:
        raise StartError(STALE_DISK_MESSAGE, EXIT_MISMATCH)
    signed = _load_signed_tokens(config, logger)
    if is_due(config, identity):
        identity = force(config, identity, _print)
    data_loss.check(config, identity)
    identity, initial = identity_of(config, identity)
    max_message_bytes = config.max_request_bytes + GRPC_OVERHEAD_BYTES
    memory = MemoryBudget.for_limit(config.memory_limit)
    engine = _engine.Engine(
        max_message_bytes=max_message_bytes,
        max_http_body_bytes=2 * max_message_bytes,  # JSON uses base64: four bytes for every three
        # A connection must be able to receive a message of the maximum size.
        max_queued_bytes_per_connection=max(memory.connection_bytes, max_message_bytes),
        max_queued_bytes_of_streams=memory.stream_bytes,
        max_inbox_bytes=memory.inbox_bytes,
        max_partial_request_bytes=max(memory.partial_request_bytes, 8 * max_message_bytes),
        stream_queue_high_bytes=STREAM_QUEUE_HIGH_BYTES,
        capture_metadata=CAPTURED_METADATA,
        deferrable_frames=DEFERRABLE_FRAMES,
        **connection_limits(config),
    )
    engine.register_methods(registrations())
    if config.enable_grpc_gateway:
        engine.register_gateway(gateway.routes(), gateway.descriptors())
    certificates = _load_certificates(config)
    audit_output = _open_audit_log(config)
    with listening_during_start(config, engine, partial(_listen, certificates=certificates)):
        # The member saves an identity derived from the flags once its log is open, and before any peer learns of it.
        # A failed start therefore does not bind the data directory to these flags.
        try:
            node = _load(
                partial(Node, config, identity, initial, engine, logger, certificates, signed, audit_output),
                config,
                identity,
                environment,
            )
        except Refused as refused:
            if refused.kind == Refusal.PROVEN_LOST:
                _record_loss(config, identity, refused.finding, logger)
            raise data_loss.explained(config, identity, refused) from refused
    if not isinstance(node, Node):
        assert environment.opened_log is not None and environment.start_files is not None
        environment.save_files()
        repair = RepairMode(
            config, identity, environment.opened_log, environment.start_files, engine, certificates, logger
        )
        _run_repair(repair, node, environment, logger)
        return None
    damage.record_crashes(config.data_dir)  # A new member has only now created the backend's directory.
    _clear_stale_log_buffers(node, logger)
    node.request_logs.request_reports(engine)
    engine.start()
    certificates.start(engine, logger, node.metrics)
    _warn_about_file_systems(config, logger)
    logger.info(
        "listening for clients and peers",
        clients=",".join(address.url for address in config.listen_client_urls),
        peers=",".join(address.url for address in config.listen_peer_urls),
        name=config.name,
        waiting=node.member is None,
        memory_limit_bytes=memory.limit_bytes,
    )
    return node


def _needs_repair_mode(config: NodeConfig, identity: Identity) -> bool:
    """Returns whether an earlier process has found damage or rejected data, or has crashed as damage can cause."""
    if identity.issued and (config.data_dir / REPLACE_FILE).exists():
        return True
    return identity.issued and (damage.has_crashed(config.data_dir) or damage.read_marker(config.data_dir) is not None)


def _load(
    create_node: Callable[[MemberEnvironment], Node],
    config: NodeConfig,
    identity: Identity,
    environment: _DeferredSigterm,
) -> Node | damage.DamageMarker | None:
    """Returns the node. If its backend cannot be loaded, opens only the log and returns the damage that is known."""
    try:
        if not _needs_repair_mode(config, identity):
            return create_node(environment)
        _, recovered = environment.open_log(replace(log_options(config, identity), committed_index=lambda: 0))
        resolve_snapshot_install(environment.files, config.data_dir, recovered)
        return damage.read_marker(config.data_dir)
    except StoreCorrupt as error:
        if environment.opened_log is None:
            raise
        return damage.DamageMarker(str(error), not isinstance(error, StoreDamaged) or error.needs_snapshot)


def _run_repair(
    repair: RepairMode, marker: damage.DamageMarker | None, environment: _DeferredSigterm, logger: Logger
) -> None:
    """Repairs the backend and restarts the process. Exits instead if a signal stops the member."""
    assert environment.opened_log is not None
    signal.signal(signal.SIGINT, signal.getsignal(signal.SIGTERM))
    repair.run(marker, lambda: bool(environment.pending))
    environment.opened_log[0].close(clean=True)
    if not environment.pending:
        restart_process(lambda: bool(environment.pending))
        logger.error("exiting because this member must restart to load its database")
        _crash(EXIT_FAILED)
    logger.info("stopped in repair mode")
    _crash(0)  # A worker may still be using LMDB.


def _warn_about_file_systems(config: NodeConfig, logger: Logger) -> None:
    """Logs the risks that do not stop a member, because existing members must keep running."""
    mount = Environment().disks.mount_of(config.data_dir)
    if mount.on_network:
        logger.warn(
            "the data directory is on a network file system",
            file_system=mount.kind,
            reason="LMDB, the member's database, does not support this: replace the member with one on a local disk",
        )
    if reason := log_buffer_risk(config):
        logger.warn("a power loss can damage acknowledged writes in the log buffer", reason=reason)
    if config.adr_path and config.adr_path.is_dir() and (flags := Environment().media.failure_flags(config.adr_path)):
        logger.warn(
            "the persistent memory reports an earlier failure",
            flags=flags,
            remedy="check the module with ndctl list -DH, and stop this member before every reboot",
        )


def _clear_stale_log_buffers(node: Node, logger: Logger) -> None:
    """Frees the log buffers of members that moved away from this host and have since been removed from the cluster."""
    member, adr_path = node.member, node.config.adr_path
    if member is None or adr_path is None:
        return
    removed = member.raft.committed_configuration[1].removed
    own = (member.identity.cluster_id, member.identity.number)
    for directory in clean_up_removed_rings(Files(), adr_path, own, removed):
        logger.info("deleted the log buffer of a removed member", folder=str(directory))


def _print(text: str) -> None:
    print(text)
    drain()  # flush the output before any further log lines


def _record_loss(config: NodeConfig, identity: Identity, reason: str, logger: Logger) -> None:
    """Records a proven log loss on disk before the process exits, because a supervisor may miss the exit code."""
    try:
        data_loss.note(config, identity, reason)
    except OSError as error:
        logger.error("cannot record the data loss in the data directory", reason=os_errors.describe_error(error))


def _create_data_dir(directory: Path) -> None:
    try:
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    except OSError as error:
        raise StartError(f"cannot create the data directory: {os_errors.describe_error(error)}") from None
    if os.statvfs(directory).f_flag & os.ST_RDONLY:
        raise OSError(errno.EROFS, os.strerror(errno.EROFS), str(directory))
    if not os_errors.has_access(directory):
        raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), str(directory))


def identity_of(config: NodeConfig, identity: Identity) -> tuple[Identity, Configuration]:
    """Returns the node's identity and its bootstrap configuration.

    The identity is the stored one or, at the first start of a standalone member of a new cluster, is derived from the
    flags.
    """
    if config.operated and config.number and identity.number not in (0, config.number):
        raise StartError(
            f"the disk in {config.data_dir} belongs to member number {identity.number}, not {config.number}: "
            "mount this member's own volume",
            EXIT_MISMATCH,
        )
    if identity.issued:
        if identity.operated != config.operated:
            mode = "with" if identity.operated else "without"
            raise StartError(
                f"the member in {config.data_dir} was created {mode} --operated, which cannot be changed: "
                f"start it {mode} that flag",
                EXIT_USAGE,
            )
        initial = Configuration.decode(identity.founding) if identity.founding else Configuration()
        return identity, initial
    check_founding(config)
    if config.operated or config.initial_cluster_state == "existing":
        return identity, Configuration()
    derived = initial_cluster_of(config.initial_cluster, config.initial_cluster_token)
    issued = replace(
        identity,
        name=config.name,
        cluster_id=derived.cluster_id,
        member_id=derived.ids[config.name],
        peer_url=config.peer_url,
        client_urls=config.client_urls,
        zone=config.zone,
        founding=derived.configuration.encode(),
    )
    return issued, derived.configuration


def _load_certificates(config: NodeConfig) -> Certificates:
    try:
        return Certificates(config)
    except ValueError as error:
        raise StartError(str(error), EXIT_USAGE) from None


def _load_signed_tokens(config: NodeConfig, logger: Logger) -> SignedTokens | None:
    """Returns the signer and verifier of auth tokens, or None if `--auth-token` does not select signed tokens.

    The import is deferred so that other members do not load its libraries.
    """
    if not config.auth_token.method:
        return None
    from raftkv_node.server.auth.signed_tokens import SignedTokens

    try:
        signed = SignedTokens(config.auth_token)
    except ValueError as error:
        raise StartError(f"--auth-token: {error}", EXIT_USAGE) from None
    if signed.weakness:
        logger.warn("auth tokens are signed with a weak key", reason=signed.weakness)
    return signed


def _open_audit_log(config: NodeConfig) -> Output | None:
    """Returns the destination of the audit log, or None if it is off. A member never starts without a requested one."""
    if not config.audit_log_path:
        return None
    try:
        return open_audit_output(config)
    except OSError as error:
        raise StartError(
            f"cannot open the audit log {config.audit_log_path}: {error.strerror}. "
            "Set --audit-log-path to a writable file in an existing directory"
        ) from None


def _listen(config: NodeConfig, engine: _engine.Engine, certificates: Certificates) -> None:
    """Binds all ports. No connection is accepted until the engine is started."""
    try:
        open_listeners(config, engine, certificates)
    except ListenError as error:
        raise StartError(str(error)) from None


# -- run ---------------------------------------------------------------------------------------------------------------


def _run(node: Node, logger: Logger, pending_signals: Sequence[int]) -> int:
    """Runs the event loop until a signal or an error stops it. Returns the exit code."""

    def stop(number: int, _frame: object) -> None:
        logger.info("stopping", signal=signal.Signals(number).name)
        node.stopping = True
        node.engine.wake()

    signal.signal(signal.SIGTERM, stop)
    signal.signal(signal.SIGINT, stop)
    if pending_signals:
        stop(pending_signals[0], None)
    with contextlib.suppress(ValueError, OSError):
        faulthandler.register(signal.SIGUSR1, non_blocking_descriptor(sys.stderr))
    collector, trimmer = GarbageCollection(monotonic()), HeapTrimmer(monotonic())
    sys.setswitchinterval(SWITCH_SECONDS)
    with contextlib.suppress(AttributeError, OSError, RuntimeError):  # libc or a new thread may be unavailable
        HugePages(logger, node.metrics).start()
    try:
        with _saving_files_on_failure(node, logger):
            if systemd.expects_notifications():
                _notify_ready(node, logger)
            while not node.stopping:
                node.turn()
                now = monotonic()
                collector.tick(now)
                trimmer.tick(now)
            systemd.notify("STOPPING=1", logger)
            return _shut_down(node, logger)
    except DataRejected as error:
        assert node.member is not None
        logger.warn("restarting to replace the rejected data", reason=str(error))
        hand_over(node.member, node.engine, _shutdown_step_seconds(node.config, TRANSFER_SECONDS))
        restart_process(lambda: node.stopping)
        return _crash(EXIT_FAILED)
    except LostLogError as error:
        _record_loss(node.config, node.identity, str(error), logger)
        logger.error("the log of this member is proven lost", reason=str(error))
        return _crash(EXIT_PROVEN_LOST)
    except LogFailed as error:
        logger.error("exiting after a fatal error", reason=str(error))
        return _crash(EXIT_FAILED)
    except LogError as error:  # opening the log for a newly issued identity failed, or peers rejected this disk
        if error.exit_code == EXIT_PROVEN_LOST:
            _record_loss(node.config, node.identity, str(error), logger)
        logger.error("exiting because this member cannot safely join its cluster", reason=str(error))
        return _crash(error.exit_code)
    except ConfigurationTooNew as error:
        logger.error("exiting because this member cannot safely join its cluster", reason=str(_newer(error)))
        return _crash(EXIT_NEWER)
    except (InvariantViolation, Failure, StoreError) as error:
        if not isinstance(error, InvariantViolation):
            _restart_if_damaged(node, logger)
        logger.error("exiting after a fatal error", reason=str(error))
        return _crash(EXIT_FAILED)
    except Exception as error:
        logger.error("exiting after a fatal error", reason=repr(error))
        traceback.print_exc()
        return _crash(EXIT_FAILED)


@contextlib.contextmanager
def _saving_files_on_failure(node: Node, logger: Logger) -> Iterator[None]:
    """Saves deleted files before an error exits or restarts the process that has their last copy (D32)."""
    try:
        yield
    except Exception as failure:
        try:
            if node.integrity is not None and node.retiring is None:
                _save_after_failure(node, node.integrity.deleted_files, logger, str(failure))
        except Exception as error:  # The first failure determines the exit code.
            logger.error("cannot check or save deleted files", reason=repr(error))
        raise


def _save_after_failure(node: Node, files: DeletedFiles, logger: Logger, failure: str) -> None:
    """Answers probes meanwhile, because a failed liveness probe would kill the process."""
    if files.needs_saving_after_failure():
        logger.error("postponing the exit", reason=files.describe(), failure=failure)
        responder = OfflineResponder(
            node.config,
            node.identity,
            node.engine,
            lambda _request: admin_pb2.Integrity(missing_files=files.describe()),
            files.metric_values,
        )
        poll_during(files.save_after_failure, responder.poll)


def _restart_if_damaged(node: Node, logger: Logger) -> None:
    """Restarts the process in repair mode if the backend is known to be damaged. Returns otherwise."""
    if node.member is None or (cause := node.member.store.backend.damage) is None:
        return
    try:
        damage.write_marker(node.config.data_dir, damage.DamageMarker(str(cause)))
        logger.error("restarting in repair mode", reason=str(cause))
        hand_over(node.member, node.engine, _shutdown_step_seconds(node.config, TRANSFER_SECONDS))
    except (OSError, LogError) as failure:
        logger.error("cannot restart in repair mode", reason=str(failure))
    else:
        restart_process(lambda: node.stopping)


def _notify_ready(node: Node, logger: Logger) -> None:
    """Serves until the member has joined, so that a rolling restart with systemctl waits for each member.

    As in etcd, the member list then has the member's client URLs, which scripts read right after the start.
    """
    deadline = monotonic() + READY_WAIT_SECONDS

    def has_joined() -> bool:
        member = node.member
        if member is None or not (member.opened and member.leader_id and member.is_published):
            return False
        # A member that was added as a voter rejects clients until the leader has promoted it.
        own = member.configuration.members.get(member.identity.member_id)
        return own is not None and not (member.is_learner and attributes(own).voter_wished)

    node.run(until=lambda: node.stopping or has_joined() or monotonic() >= deadline)
    if not node.stopping:
        systemd.notify("READY=1", logger)


def _crash(code: int) -> int:
    """Exits immediately, like a crash. Nothing is marked clean, and only pending log lines are flushed."""
    drain()
    os._exit(code)


def _shutdown_step_seconds(config: NodeConfig, minimum_seconds: float) -> float:
    """Returns the timeout of a shutdown step that needs round trips to other members."""
    return min(max(minimum_seconds, config.election_timeout / 1000), MAX_SHUTDOWN_STEP_SECONDS)


def _save_deleted_files(node: Node, logger: Logger) -> None:
    """Runs until the deleted files are saved, unless the whole data directory is gone (D32)."""
    assert node.integrity is not None and node.member is not None
    files, store = node.integrity.deleted_files, node.member.store
    files.prepare_exit()
    node.run(until=lambda: files.may_exit() or bool(files.describe()))
    if not files.may_exit():
        if not files.is_directory_gone:
            logger.warn("postponing the shutdown", reason=files.describe())
        node.run(until=lambda: files.may_exit() or (store.backend.damage is not None and not files.is_directory_gone))
    if not files.may_exit():  # A defragmentation cannot copy damaged records, but the save after a failure can.
        raise Failure(f"the database is damaged, and {files.describe()}")


def _shut_down(node: Node, logger: Logger) -> int:
    """Shuts down gracefully: transfers leadership, finishes calls, and closes the store and the log cleanly."""
    member, frontend = node.member, node.frontend
    node.conditions.report_if(Condition.STOPPING, True)
    node.resume_waiting(monotonic())  # rejects the calls that wait for the member's start
    node.answers.flush()
    if member is not None and frontend is not None and node.retiring is None:
        target = member.transfer_target()
        if target and member.raft.transfer_leader(target):
            deadline = monotonic() + _shutdown_step_seconds(node.config, TRANSFER_SECONDS)
            node.run(until=lambda: not member.raft.is_leader or monotonic() >= deadline)
        deadline = monotonic() + _shutdown_step_seconds(node.config, DRAIN_SECONDS)
        node.run(until=lambda: not frontend.busy or monotonic() >= deadline)
        _save_deleted_files(node, logger)
        frontend.abandon()
        node.answers.flush()
    stopper = daemon("shutdown", lambda: node.engine.shutdown(DRAIN_SECONDS / 2))
    stopper.start()
    while stopper.is_alive():
        node.request_logs.drain(node.engine.poll(0.05))
    stopper.join()
    node.request_logs.drain(node.engine.poll(0.0))
    node.request_logs.close()
    node.workers.close()
    if node.retiring is not None:
        _retire(node, node.retiring, logger)
        return 0
    if member is not None:
        member.close()
    logger.info("stopped")
    return 0


# -- retire ------------------------------------------------------------------------------------------------------------


def _retire(node: Node, identity: Identity, logger: Logger) -> None:
    """Durably records the retirement, then wipes the member's data (M10). The next start finishes an interrupted
    wipe."""
    try:
        save(node.config.data_dir, replace(identity, retired=True))
    except DirectoryGone as error:  # The path may now hold other data, and no later start knows the log buffer (D32).
        if node.member is not None:
            node.member.close()
        if (adr_path := node.config.adr_path) is not None:
            wipe_rings(Files(), [ring_directory(adr_path, identity.cluster_id, identity.number)], identity.cluster_id)
        logger.warn("this member is retired, and only its log buffer is deleted", reason=str(error))
        return
    if node.member is not None:
        node.member.store.close(commit=False)
        node.member.log.retire()
    wipe(node.config, identity)
    logger.info("this member is retired and its data is deleted")


def wipe(config: NodeConfig, identity: Identity) -> None:
    """Deletes this member's log buffers, its segments and the contents of the data directory, the identity file last.

    etcd's data is kept.
    """
    directory = config.data_dir
    if identity.issued:
        segments = config.adr_drain_dir if config.adr_drain_dir is not None else directory / SEGMENT_DIRECTORY
        (segments / BALLAST_FILE).unlink(missing_ok=True)
        wipe_log(Files(), directory, segments, config.adr_path, (identity.cluster_id, identity.number), Environment())
    for entry in directory.iterdir():
        if entry.name == FILE_NAME or is_unrelated(entry.name) or etcd_guard.is_etcd_data(entry):
            continue
        if entry.is_dir() and not entry.is_symlink():
            shutil.rmtree(entry, ignore_errors=True)
        else:
            entry.unlink(missing_ok=True)
    (directory / FILE_NAME).unlink(missing_ok=True)
