"""The logins of a node: its kind of tokens, its password checks and its revoked keys."""

from __future__ import annotations

from ostraka.server.assembly.platform import Platform
from ostraka.server.auth.simple_tokens import SimpleTokens
from ostraka.server.basics.config import ServerConfig
from ostraka.server.rpc.member import Member


def configure_logins(member: Member, config: ServerConfig, platform: Platform) -> None:
    """Configure tokens and password checks as the flags say. Raises ConfigurationError."""
    access = member.access
    access.passwords.run, access.passwords.cost = platform.run_in_thread, config.bcrypt_cost
    access.is_required = config.requires_users
    access.revoked, access.save_revoked = platform.revoked_keys, platform.save_revoked_keys
    access.merge_revocations()
    if member.group.byzantine:
        from ostraka.server.auth.signed_calls import SignedCalls  # It loads the library for signatures.

        access.signed = SignedCalls(member.group, platform.wall_clock)
    elif config.jwt is None:
        access.tokens = SimpleTokens(member.host, member.group, config.token_ttl, platform.secrets)
        access.tokens.memory = platform.memory
    else:
        from ostraka.server.auth.jwt_tokens import JwtTokens  # Its libraries are loaded only if they are needed.

        access.tokens = JwtTokens(config.jwt)
