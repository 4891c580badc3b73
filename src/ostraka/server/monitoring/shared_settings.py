"""The settings that must be equal on all nodes. Otherwise the result of a call depends on the node that gets it."""

from __future__ import annotations

from ostraka.model.ids import MILLISECOND, SECOND, Duration
from ostraka.server.basics.config import Retention, ServerConfig


def shared_settings(config: ServerConfig, tokens: str) -> dict[str, str]:
    """The values by their flags, without those that this node ignores. `tokens` describes its kind of tokens."""
    settings, checks = config.settings, config.corruption_checks
    values: dict[str, object] = {
        "heartbeat-interval": settings.heartbeat // MILLISECOND,
        "election-timeout": settings.election_timeout // MILLISECOND,
        "leader-lease": settings.lease // MILLISECOND,
        "max-request-bytes": config.max_request_bytes,
        "max-txn-ops": config.max_txn_ops,
        "auth-token": tokens,
        "audit-log": "not set" if config.audit_log is None else "set",  # The paths may differ.
    }
    if not config.inherits_retention:
        values["auto-compaction-retention"] = _retention(config.retention)
        values["keep-history"] = _seconds(config.retention.max_age)
    if not config.is_data_node:
        values |= {
            "auth-token-ttl": _seconds(config.jwt.ttl if config.jwt else config.token_ttl),
            "bcrypt-cost": config.bcrypt_cost,
            "repair-after": _seconds(config.repair_after),
            "max-learners": config.max_learners,
            "strict-reconfig-check": str(config.strict_reconfig_check).lower(),
            "corrupt-check-time": _seconds(checks.interval),
            "compact-hash-check-time": _seconds(checks.after_compaction),
        }
    return {flag: str(value) for flag, value in values.items()}


def _retention(retention: Retention) -> str:
    if retention.only_when_full:
        return "the default"
    return f"{retention.revisions} revisions" if retention.revisions else _seconds(retention.age)


def _seconds(duration: Duration) -> str:
    return f"{duration / SECOND:.12g}s"
