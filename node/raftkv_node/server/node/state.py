"""The state of a node that its event loop shares with the dispatchers of calls and events."""

from __future__ import annotations

from raftkv_node import _engine
from raftkv_node.api.errors import NOT_OPEN
from raftkv_node.api.methods import BY_NUMBER
from raftkv_node.config.node_config import NodeConfig
from raftkv_node.server.fairness.clients import Clients
from raftkv_node.server.fairness.queues import Queues
from raftkv_node.server.integrity.service import Integrity
from raftkv_node.server.member.member import Member
from raftkv_node.server.metrics.counters import Metrics
from raftkv_node.server.node.health import HealthService
from raftkv_node.server.node.services import Services
from raftkv_node.server.peers.discovery import Discovery
from raftkv_node.server.runtime.conditions import (
    INITIAL_CHECK_PENDING,
    NOT_STARTED,
    REPLAY_PENDING,
    Ability,
    Condition,
    Conditions,
)
from raftkv_node.server.runtime.faults import error_for
from raftkv_node.server.runtime.internal_errors import InternalErrors
from raftkv_node.server.runtime.log import Logger
from raftkv_node.server.runtime.responses import Responses
from raftkv_node.server.services.admin import TokenFile
from raftkv_node.server.services.auth_gate import (
    AUTHORIZATION,
)
from raftkv_node.server.services.frontend import Frontend
from raftkv_node.store.errors import (
    EtcdError,
    StoreDamaged,
)


class NodeState:
    """A node's components, and whether it currently serves clients."""

    def __init__(self, config: NodeConfig, engine: _engine.Engine, logger: Logger) -> None:
        self.config = config
        self.engine = engine
        self.logger = logger
        self.metrics = Metrics()
        self.internal_errors = InternalErrors(logger)
        self.answers = Responses(engine)
        limited_users = [*config.user_rate_limits, *config.user_write_limits]
        self.queues = Queues(Clients(engine, self.metrics, config.user_weights, limited_users))
        self.health = HealthService(engine, lambda: not self.conditions.readiness_failure)
        self.admin_token = TokenFile(config.admin_token_file, logger)
        self.stopping = False
        """Whether the event loop must return for the shutdown. A signal handler may set it."""
        self.conditions = Conditions(Condition.NO_IDENTITY)
        """The member's conditions, once the node has an identity."""
        self.discovery: Discovery | None = None
        self.member: Member | None = None
        self.frontend: Frontend | None = None
        self.services: Services | None = None
        """These three are None until the node has an identity."""
        self._member_since = 0.0

    def refusal(self) -> EtcdError | None:
        """Returns the error with which client requests are currently rejected, or None if clients are served."""
        return self.conditions.refusal

    def has_admin_token(self, metadata: _engine.Metadata) -> bool:
        """Returns whether a call carries the admin token."""
        authorization = metadata[AUTHORIZATION] if metadata is not None else None
        return authorization is not None and self.admin_token.has(authorization)

    def is_about_to_serve(self) -> bool:
        """Whether the refusal ends with the member's start, so that calls wait instead of failing.

        etcd's client does not retry a rejected write. The operator may keep a cluster closed for any time (M2).
        """
        refusal = self.refusal()
        if not self.conditions.can(Ability.KEEP_CLIENTS):
            return False
        if refusal is NOT_STARTED or refusal is NOT_OPEN:
            return not self.config.operated
        return refusal is INITIAL_CHECK_PENDING or refusal is REPLAY_PENDING

    @property
    def integrity(self) -> Integrity | None:
        """The member's checks and repairs."""
        return self.services.integrity if self.services is not None else None

    def is_starting(self, now: float) -> bool:
        """Whether calls that require a leader wait for the first one. etcd does not serve at all before it has one."""
        if self.member is None or self.member.leader.last_id:
            return False
        return now < self._member_since + self.config.request_timeout_seconds

    def user_of(self, metadata: _engine.Metadata) -> str:
        """Returns the user whose valid credentials a call carries, or an empty string."""
        return self.services.auth_gate.user_of(metadata) if self.services is not None else ""

    def contain(self, error: Exception, method: int | str, user: str = "") -> EtcdError:
        """Logs `error` and returns the error for the caller, or raises `error` if it is fatal."""
        response = error_for(error)
        self.log_fault(error, method, user)
        return response

    def log_fault(self, error: Exception, method: int | str, user: str = "") -> None:
        """Logs and counts a contained exception. `method` is an RPC's number, or the name of other work."""
        if isinstance(error, StoreDamaged):
            return  # The repair logs it once.
        if self.member is not None:
            self.member.store.mvcc.totals.clear()  # A failed range may have stored a wrong count for its next page.
        is_rpc = isinstance(method, int) and method in BY_NUMBER
        self.internal_errors.report(BY_NUMBER[int(method)].path if is_rpc else str(method), error, user)
