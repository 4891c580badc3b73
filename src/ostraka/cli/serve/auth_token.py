"""The flag --auth-token of `ostraka serve`: `simple`, or `jwt` with its options."""

from __future__ import annotations

from pathlib import Path

from ostraka.cli.serve.settings import Setting, duration
from ostraka.errors import ConfigurationError
from ostraka.model.paths import require_local
from ostraka.server.basics.config import JWT_METHODS, JwtSettings

OPTIONS = ("sign-method", "pub-key", "priv-key", "ttl")


def read_auth_token(setting: Setting) -> JwtSettings | None:
    """The options of `jwt`, such as `jwt,sign-method=RS256,priv-key=FILE,ttl=10m`. None for `simple`.

    Raises ConfigurationError.
    """
    kind, *parts = setting.text.split(",")
    if kind == "simple" and not parts:
        return None
    if kind != "jwt":
        raise ConfigurationError(
            f'invalid value "{setting.text}" for {setting.source}: give simple, or jwt,sign-method=RS256,priv-key=FILE'
        )
    options = dict.fromkeys(OPTIONS, "")
    for part in parts:
        name, _, value = part.partition("=")
        if name not in options or not value:
            raise ConfigurationError(
                f'{setting.source}: "{part}" is not an option of jwt: give {", ".join(OPTIONS)}, each with =VALUE'
            )
        options[name] = value
    if options["sign-method"] not in JWT_METHODS:
        raise ConfigurationError(f"{setting.source}: give jwt a sign-method: one of {', '.join(JWT_METHODS)}")
    return JwtSettings(
        method=options["sign-method"],
        public_key=Path(require_local(options["pub-key"], "pub-key")) if options["pub-key"] else None,
        private_key=Path(require_local(options["priv-key"], "priv-key")) if options["priv-key"] else None,
        ttl=duration(Setting(options["ttl"] or "5m", setting.source)),
    )
