"""Keeps a cluster's access unchanged when its version crosses the one that closes clusters by default.

The CRD refuses such an edit until the spec states ``auth`` and ``tls.clients``. No rule of the CRD runs at a creation,
so the operator makes the same check before it adopts claims.
"""

from __future__ import annotations

from raftkv_operator.api.access import DEFAULT_AUTH, is_closed_by_default
from raftkv_operator.api.remedy import Remedy, patch_spec
from raftkv_operator.api.types import ClusterSpec, Object
from raftkv_operator.decide.actions.identity import WriteIdentity
from raftkv_operator.decide.decisions import RuleResult, Stall
from raftkv_operator.observe.state import Observed


def keep_access(spec: ClusterSpec, observed: Observed, *, has_default_user: bool) -> Object:
    """Returns the unstated fields of a spec, with the values that keep the cluster's present access."""
    enabled = spec.requires_auth or bool(observed.security.auth.enabled)
    auth = dict(DEFAULT_AUTH) if has_default_user else _unmanaged(enabled=enabled)
    clients = (spec.tls.clients if spec.tls is not None else "") or spec.stage.clients
    return _unstated(spec, auth, requires_tls=clients == "Required")


def check_adoption(spec: ClusterSpec, observed: Observed, result: RuleResult) -> RuleResult:
    """Returns ``result``, or a stall if it adopts claims whose access the spec would change by its defaults."""
    if not isinstance(result, WriteIdentity) or result.step != "AdoptIdentity" or not spec.unstated_access:
        return result
    cluster_id = result.cluster_identity.cluster_id
    claims = [claim for claim in observed.claims.values() if claim.cluster_id == cluster_id and claim.configuration]
    logins = {claim.login for claim in claims} - {""}
    if claims and bool(logins) != is_closed_by_default(spec.version):
        cause = (
            f"the retained claims were last used by a version {'since' if logins else 'before'} 0.9.0, which has other "
            f"defaults for TLS and logins than version {spec.version}"
        )
    elif "Off" in logins and "auth" in spec.unstated_access:
        # Members with such data would admit anonymous clients from their start until the operator has closed them.
        cause = "the retained claims belong to a cluster that admitted anonymous clients, but spec.auth is unset"
    else:
        return result
    requires_tls = any(claim.clients == "Required" for claim in claims)
    fields = _unstated(spec, _unmanaged(enabled=False), requires_tls=requires_tls)
    return Stall(
        "AccessNotStated",
        cause,
        Remedy(
            "CorrectSpec",
            "State spec.auth and spec.tls.clients. This command keeps the former access",
            patch_spec(observed.namespace, observed.name, fields),
        ),
    )


def _unmanaged(*, enabled: bool) -> Object:
    """Returns an ``auth`` that disables nothing and changes no password, even if ``enabled`` is an outdated reading."""
    return {"enabled": enabled, "managed": False}


def _unstated(spec: ClusterSpec, auth: Object, *, requires_tls: bool) -> Object:
    fields: Object = {}
    if "auth" in spec.unstated_access:
        fields["auth"] = auth
    if "tls.clients" in spec.unstated_access:
        fields["tls"] = {"clients": "Required" if requires_tls else "Both"}
    return fields
