"""Settings of `ostraka serve`, read from flags in Go's style, from environment variables and from a YAML file.

Priority, highest first: flag, OSTRAKA_* variable, ETCD_* variable, file, OSTRAKA_DEFAULT_* variable, default. But no
variable removes the TLS of a file that requires users, and `places` checks settings that name different directories.
"""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

from ostraka.cli.serve.flags import IGNORED, KINDS, Kind
from ostraka.errors import ConfigurationError
from ostraka.model.durations import parse_duration
from ostraka.model.ids import Duration
from ostraka.model.paths import S3_ENCRYPTION, require_local
from ostraka.model.variables import MIN_SIMILARITY, intended_name, quotes_error

PREFIXES = ("ETCD_", "OSTRAKA_")  # Prefixes of environment variables, the lowest priority first.
DEFAULT_PREFIX = "OSTRAKA_DEFAULT_"  # The prefix of the variables with the defaults of an image.
CLIENT_VARIABLES = tuple(
    f"OSTRAKA_{name}" for name in ("ENDPOINTS", "CACERT", "CERT", "KEY", "USER", "PASSWORD", "CLIENT_CONFIG")
)
"""Variables for the commands that connect to a cluster. They are not settings of a server."""
TEST_VARIABLES = "OSTRAKA_TEST_"  # The prefix of variables for tests.
PLACES = ("data-dir", "wal-dir", "backup-dir")  # The flags that `places` checks.
ROOT_PASSWORDS = ("root-password", "root-password-file")  # In Bitnami's image, their variables turn on the login.
NEVER_EMPTY = ("data-dir", "config-file", "backup-dir", "join")  # `places` doubts an empty value of these.
TRUE = ("1", "t", "T", "true", "TRUE", "True")
FALSE = ("0", "f", "F", "false", "FALSE", "False")


class Setting(NamedTuple):
    """The text of a setting, and its source as error messages show it, such as `--name` or `ETCD_NAME`."""

    text: str
    source: str
    is_in_file: bool = False
    overridden: tuple[Setting, ...] = ()  # For one of `PLACES`: variables and a file's key that name other places.
    is_empty_file: bool = False  # For `config-file`: the file has no settings.


def read_settings(
    arguments: Sequence[str], environment: Mapping[str, str], warnings: list[str]
) -> tuple[dict[str, Setting], str]:
    """All settings by the name of their flag, and the question (see `parse_flags`). Raises ConfigurationError."""
    from_flags, question = parse_flags(arguments)
    defaults = _from_environment(environment, [DEFAULT_PREFIX], from_flags, warnings)
    variables = {name: text for name, text in environment.items() if not name.startswith(DEFAULT_PREFIX)}
    settings = {**_from_environment(variables, PREFIXES, from_flags, warnings), **from_flags}
    in_file: dict[str, Setting] = {}
    empty = _empty_variables(environment)  # Empty values override nothing, except in flags.
    if (file := (defaults | settings).get("config-file")) is not None and file.text and question in ("", "check"):
        from ostraka.cli.serve.config_file import read_file

        require_local(file.text, file.source)
        for name, setting in read_file(file.text).items():
            (empty if name in NEVER_EMPTY and not setting.text else in_file)[name] = setting
        if not in_file:
            settings["config-file"] = file._replace(is_empty_file=True)
    for name, setting in (*defaults.items(), *in_file.items(), *settings.items()):
        _check_kind(name, setting)
    requires_users = "require-users" in in_file and in_file["require-users"].text in TRUE
    for name in sorted(in_file.keys() & settings.keys() - from_flags.keys()):
        (text, variable), (other, key) = settings[name][:2], in_file[name][:2]
        if name.endswith("-urls") and "https://" in other and "https://" not in text and requires_users:
            del settings[name]
            warnings.append(f"{variable} is ignored, since it would turn off the TLS of {key}")
        elif name in PLACES:
            settings[name] = _overriding(settings[name], in_file[name])
        elif normal(name, text) != normal(name, other) and name != "join-user":  # A password is not logged.
            warnings.append(f"{variable} is {text!r}, and overrides {key}, which is {other!r}: etcd would use the file")
    return {**empty, **defaults, **in_file, **settings}, question


def _empty_variables(environment: Mapping[str, str]) -> dict[str, Setting]:
    variables = {name: f"OSTRAKA_{name.upper().replace('-', '_')}" for name in NEVER_EMPTY}
    return {name: Setting("", variable) for name, variable in variables.items() if environment.get(variable) == ""}


def parse_flags(arguments: Sequence[str]) -> tuple[dict[str, Setting], str]:
    """The flags of a command line, in Go's syntax: `-name x` or `--name=x`, and for booleans only `--name=true`.

    Returns the flags by name, and the question that replaces the start: "help", "version", "check", or none: "".
    """
    settings: dict[str, Setting] = {}
    question = ""
    rest = list(reversed(arguments))
    while rest:
        argument = rest.pop()
        if argument in ("-h", "--h", "-help", "--help"):
            return settings, "help"
        if argument in ("-version", "--version"):
            return settings, "version"
        if argument in ("-check", "--check"):
            question = "check"
            continue
        if not argument.startswith("-") or argument == "-" or argument == "--":
            hint = " (a boolean takes its value after '=')" if argument in TRUE + FALSE else ""
            raise ConfigurationError(f"{argument!r} is not a valid flag{hint}; see ostraka serve --help")
        name, equals, value = argument.removeprefix("-").removeprefix("-").partition("=")
        flag = f"--{name}"
        if name not in KINDS:
            raise ConfigurationError(f"flag provided but not defined: {flag}{suggestion(name)}")
        if not equals and KINDS[name] is Kind.BOOLEAN:
            value = "true"
        elif not equals:
            if not rest:
                raise ConfigurationError(f"flag needs an argument: {flag}")
            value = rest.pop()
        settings[name] = Setting(value, flag)
    return settings, question


def suggestion(name: str, prefix: str = "--") -> str:
    """The end of an error message about an unknown name: similar names, or where to find all names."""
    import difflib  # Loaded only for errors, so that a member does not keep it in memory.

    near = difflib.get_close_matches(name, KINDS, n=3, cutoff=0.6)
    return f"; did you mean {' or '.join(prefix + other for other in near)}?" if near else "; see ostraka serve --help"


def _from_environment(
    environment: Mapping[str, str], prefixes: Sequence[str], flags: Mapping[str, Setting], warnings: list[str]
) -> dict[str, Setting]:
    settings: dict[str, Setting] = {}
    misspelt: dict[str, str] = {}  # The error for each setting, unless it is also given under its right name.
    for prefix in prefixes:
        for variable in sorted(environment):
            is_for_others = variable.startswith(TEST_VARIABLES) or variable in (*CLIENT_VARIABLES, S3_ENCRYPTION)
            if not variable.startswith(prefix) or is_for_others:
                continue
            name = variable.removeprefix(prefix).lower().replace("_", "-")
            if name in KINDS:
                text = environment[variable]
                may_be_unused = name in IGNORED or name == "log-rotation-config-json"
                if not may_be_unused and (error := quotes_error(variable, text)):
                    raise ConfigurationError(error)
                if text and name in PLACES and name in settings:
                    settings[name] = _overriding(Setting(text, variable), settings[name])
                elif text:
                    settings[name] = Setting(text, variable)
                continue
            if name in ROOT_PASSWORDS:
                if not environment[variable]:  # With a value, it is one of the `root_password_doubts`.
                    warnings.append(_no_effect(variable))
                continue
            warnings.append(f"unrecognized environment variable {variable}: it is ignored{suggestion(name, '')}")
            # Images and scripts for etcd have variables of their own, such as ETCD_CONF_FILE.
            similarity = 1.0 if prefix == "ETCD_" else MIN_SIMILARITY
            if environment[variable] and (intended := intended_name(variable.removeprefix(prefix), KINDS, similarity)):
                misspelt[intended] = (
                    f"{variable} is no setting, and has never had an effect: remove it, or name it "
                    f"{prefix}{intended.upper().replace('-', '_')}"
                    + ("; then first move any files to that place" if intended in PLACES else "")
                )
    for name in sorted(misspelt.keys() - settings.keys() - flags.keys() - IGNORED.keys()):
        raise ConfigurationError(misspelt[name])
    return settings


def root_password_doubts(environment: Mapping[str, str]) -> list[str]:
    """A doubt for each variable that gives root a password in Bitnami's image, and not here."""
    prefixes = (*PREFIXES, DEFAULT_PREFIX)
    variables = [prefix + name.upper().replace("-", "_") for prefix in prefixes for name in ROOT_PASSWORDS]
    return [_no_effect(variable) for variable in variables if environment.get(variable)]


def _no_effect(variable: str) -> str:
    return (
        f"{variable} has no effect, so the database could be open to all clients: remove it, and enable users with "
        "`ostraka user add root` and `ostraka auth enable`, unless you have done so; see "
        "docs/operate/users.md#enable-users"
    )


def _overriding(setting: Setting, other: Setting) -> Setting:
    """The setting of a place, which has priority over the other one."""
    if os.path.realpath(setting.text) == os.path.realpath(other.text):
        return setting
    return setting._replace(overridden=(*setting.overridden, other))


def _check_kind(name: str, setting: Setting) -> None:
    if KINDS[name] is Kind.BOOLEAN and setting.text not in TRUE + FALSE:
        raise ConfigurationError(f'invalid boolean value "{setting.text}" for {setting.source}: give true or false')


def normal(name: str, text: str) -> str | int:
    """The value of a flag in a form in which equal values are equal: `1m` and `60s` are the same."""
    match KINDS[name]:
        case Kind.BOOLEAN:
            return text in TRUE
        case Kind.NUMBER:
            with suppress(ValueError):
                return int(text, 0)
        case Kind.DURATION:
            with suppress(ConfigurationError):
                return duration(Setting(text, name))
    return text


def number(setting: Setting, minimum: int = 0) -> int:
    """The setting as a whole number. Raises ConfigurationError."""
    try:
        value = int(setting.text, 0)
    except ValueError:
        value = minimum - 1
    if value < minimum:
        least = f" of at least {minimum}" if minimum > 0 else ""
        raise ConfigurationError(f'invalid value "{setting.text}" for {setting.source}: give a whole number{least}')
    return value


def duration(setting: Setting) -> Duration:
    """The setting as a duration in Go's notation, such as `1h5m`, `1.5s` or `100ms`. Raises ConfigurationError."""
    try:
        return parse_duration(setting.text)
    except ValueError as error:
        raise ConfigurationError(f'invalid duration "{setting.text}" for {setting.source}: {error}') from None
