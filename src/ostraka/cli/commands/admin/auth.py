"""`ostraka user`, `role` and `auth`: users, their roles, and the permissions of roles.

Arguments and output are those of etcdctl.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import re
import sys
from base64 import b64encode
from collections.abc import Callable, Sequence
from io import BufferedReader
from typing import Any, Final, cast

from ostraka.api import etcd
from ostraka.api.services import KEYSPACE
from ostraka.cli.connection import ask_password, open_client, public_key
from ostraka.cli.exit_codes import DONE, Subcommand, print_error
from ostraka.cli.options import add_keyspace_option, command_parser
from ostraka.cli.printing import INDENT, Cell, as_dict, print_as
from ostraka.cli.request import Table, call_when_ready, send_request
from ostraka.client import Client
from ostraka.client.operations import prefix_end
from ostraka.database.access.users import stored_key
from ostraka.errors import NotSupported, OstrakaError, PermissionDenied, Refused, Unauthenticated
from ostraka.model import refusal_texts
from ostraka.text import NotText, decode_text, is_invisible

_SERVICE: Final = "/etcdserverpb.Auth/"
_FIRST_KEY: Final = b"\0"  # The first possible key.
_OPEN_END: Final = b"\0"  # As the end of a range: all keys from the first one on.
_CONTROLS: Final = re.compile(r"[\x00-\x08\x0b-\x1f]")  # In UTF-16, a Cyrillic or Greek word has these, and no NUL.


def _change(
    command: str, description: str, names: Sequence[str], method: str, request: Callable[..., Any], result: str
) -> Subcommand:
    """A command that has only names as arguments. `result`: the template of its output, with these names."""

    def run(arguments: Sequence[str]) -> int:
        parser = command_parser(command, description)
        for name in names:
            parser.add_argument(f"given_{name}", type=_name, metavar=name)  # `user` is the option `--user`.
        options = parser.parse_args(arguments)
        given = {name: getattr(options, f"given_{name}") for name in names}
        return _send(options, method, request(*given.values()), result.format(**given))

    return run


def _send(options: argparse.Namespace, method: str, request: Any, result: Cell) -> int:
    """Make a call with an empty reply, and print `result`."""
    table: Table = (("result",), lambda reply: [(result,)])
    return send_request(options, _SERVICE + method, request, lambda reply: [result], table)


def _list(command: str, description: str, method: str, request: Callable[[], Any], field: str) -> Subcommand:
    """A command that lists names. `field`: the field of the reply with the names."""

    def run(arguments: Sequence[str]) -> int:
        options = command_parser(command, description).parse_args(arguments)
        table: Table = (("name",), lambda reply: [(name,) for name in getattr(reply, field)])
        return send_request(options, _SERVICE + method, request(), lambda reply: list(getattr(reply, field)), table)

    return run


def _name(text: str) -> str:
    """Parse the name of a user or a role. Other clients can create names with control characters, so these pass."""
    if not text or text.encode(errors="replace").decode() != text:
        raise argparse.ArgumentTypeError(f"{text!r} is not a name: give one or more characters in UTF-8")
    return text


# Users.


def add_user(arguments: Sequence[str]) -> int:
    """Run `ostraka user add NAME[:PASSWORD]`. Returns the exit code."""
    parser = command_parser("user add", "Add a user. Asks for the password if none is given.")
    parser.add_argument("name", metavar="NAME[:PASSWORD]")
    parser.add_argument("--new-user-password", metavar="PASSWORD", help="password of the new user")
    parser.add_argument("--no-password", action="store_true", help="the user can log in only with a client certificate")
    _add_credential_options(parser)
    options = parser.parse_args(arguments)
    name, password = options.name, options.new_user_password
    if options.public_key and (password is not None or options.no_password):
        parser.error("--public-key replaces the password: omit the other options for it")
    if password is None and not options.no_password and not options.public_key:
        name, colon, password = name.partition(":")
        if name and not colon:
            password = _new_password(parser, options, name)
    if not name or not name.isprintable():
        parser.error("the name of the user must have one or more printable characters")
    request = etcd.AuthUserAddRequest(name=name, password=password or "", options={"no_password": options.no_password})
    request.hashedPassword = _as_hash(options.public_key)
    return _send(options, "UserAdd", request, f"User {name} created")


def change_password(arguments: Sequence[str]) -> int:
    """Run `ostraka user passwd NAME`. Returns the exit code."""
    parser = command_parser("user passwd", "Change the password of a user. Asks for the new password.")
    parser.add_argument("name", type=_name)
    _add_credential_options(parser)
    options = parser.parse_args(arguments)
    request = etcd.AuthUserChangePasswordRequest(name=options.name, hashedPassword=_as_hash(options.public_key))
    if not options.public_key:
        request.password = _new_password(parser, options, options.name)
    return _send(options, "UserChangePassword", request, "Key updated" if options.public_key else "Password updated")


def _as_hash(key: str | None) -> str:
    return b64encode(stored_key(bytes.fromhex(key))).decode() if key else ""


def _add_credential_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--public-key", type=public_key, metavar="KEY", help="with PBFT: the user's key, from `ostraka keys new`"
    )
    parser.add_argument(
        "--interactive",
        choices=("true", "false"),
        default="true",
        help="false: read the password from the first line of standard input, not from the terminal",
    )


def _new_password(parser: argparse.ArgumentParser, options: argparse.Namespace, name: str) -> str:
    """The new password of a user, from the terminal or from standard input."""
    if options.interactive == "false":
        try:
            password = _password_from_input()
        except NotText as error:
            parser.error(f"standard input, {error}; nothing was changed")
        if is_invisible(password[:1]) or is_invisible(password[-1:]):  # As from `echo secret | …` in cmd.exe.
            parser.error(
                "the password on standard input begins or ends with an invisible character, such as a space: leave "
                "it out, or type the password in a terminal; nothing was changed"
            )
    else:
        password = ask_password(parser, f"Password of {name}: ", "--interactive=false, and the password as input")
        if password and password != ask_password(parser, f"Type password of {name} again for confirmation: "):
            parser.error("the two passwords differ; nothing was changed")
    if not password:
        parser.error("the password is empty; nothing was changed")
    return password


def _password_from_input() -> str:
    """The first line of standard input. Raises NotText."""
    stream = cast(BufferedReader, sys.stdin.buffer)
    # Check all that has arrived: in UTF-16, the first NUL may follow the line feed. But wait only for one line.
    data = stream.read1()
    if not data.endswith(b"\n"):
        data += stream.readline()
    password = decode_text(data).partition("\n")[0]
    if _CONTROLS.search(password):
        raise NotText(1)
    return password


def get_user(arguments: Sequence[str]) -> int:
    """Run `ostraka user get NAME`. Returns the exit code."""
    parser = command_parser("user get", "Show the roles of a user.")
    parser.add_argument("name", type=_name)
    parser.add_argument("--detail", action="store_true", help="also show the permissions of each role")
    add_keyspace_option(parser)
    options = parser.parse_args(arguments)
    if not options.detail:
        table: Table = (("user", "roles"), lambda reply: [(options.name, ", ".join(reply.roles))])
        return send_request(
            options,
            f"{_SERVICE}UserGet",
            etcd.AuthUserGetRequest(name=options.name),
            lambda reply: [f"User: {options.name}", " ".join(("Roles:", *reply.roles))],
            table,
        )
    try:
        with open_client(options) as client:
            user = client.call(f"{_SERVICE}UserGet", etcd.AuthUserGetRequest(name=options.name))
            roles = {role: _permissions(client, options, role) for role in user.roles}
    except OstrakaError as error:
        return print_error(error)
    lines: list[Cell] = [f"User: {options.name}"]
    for name, replies in roles.items():
        lines += ["", *_role_lines(name, replies)]
    rows = [(name, *row) for name, replies in roles.items() for row in _permission_rows(replies)]
    permissions = {name: as_dict(replies[""]).get("perm", []) for name, replies in roles.items()}
    document = {"user": options.name, "roles": permissions}
    others = {name: user for name, replies in roles.items() if (user := _in_keyspaces(replies))}
    if others:
        document["keyspaces"] = others
    print_as(options.output, lines, ("role", *_PERMISSION_COLUMNS), rows, document, options.hex)
    return DONE


# Roles.


def get_role(arguments: Sequence[str]) -> int:
    """Run `ostraka role get NAME`. Returns the exit code."""
    parser = command_parser("role get", "Show the permissions of a role.")
    parser.add_argument("name", type=_name)
    add_keyspace_option(parser)
    options = parser.parse_args(arguments)
    try:
        with open_client(options) as client:
            replies = _permissions(client, options, options.name)
    except OstrakaError as error:
        return print_error(error)
    document = as_dict(replies[""])
    if others := _in_keyspaces(replies):
        document["keyspaces"] = others
    lines, rows = _role_lines(options.name, replies), _permission_rows(replies)
    print_as(options.output, lines, _PERMISSION_COLUMNS, rows, document, options.hex)
    return DONE


_PERMISSION_COLUMNS: Final = ("type", "key", "end", "keyspace")


def _permissions(client: Client, options: argparse.Namespace, role: str) -> dict[str, Any]:
    """The permissions of a role, as replies of `RoleGet` by keyspace; "": the default one, or that of `--keyspace`.

    Only users with the role `root` may list the keyspaces. Others see the permissions for them with `--keyspace`.
    """
    path, request = f"{_SERVICE}RoleGet", etcd.AuthRoleGetRequest(role=role)
    replies = {"": call_when_ready(client, path, request, options.timeout)}
    if not options.keyspace and role != "root":
        with contextlib.suppress(PermissionDenied, NotSupported, Unauthenticated):
            for keyspace in client.call("/ostraka.v1.Keyspaces/List", etcd.KeyspaceListRequest()).keyspaces:
                reply = client.call(path, request, metadata=[(KEYSPACE, keyspace.name)])
                if reply.perm:
                    replies[keyspace.name] = reply
    return replies


def _in_keyspaces(replies: dict[str, Any]) -> dict[str, Any]:
    """The permissions for sharded keyspaces as JSON, by their names."""
    return {keyspace: as_dict(reply)["perm"] for keyspace, reply in replies.items() if keyspace}


def _permission_rows(replies: dict[str, Any]) -> list[Sequence[Cell]]:
    return [
        (_type_of(permission), permission.key, permission.range_end, keyspace)
        for keyspace, reply in replies.items()
        for permission in reply.perm
    ]


def _type_of(permission: Any) -> str:
    """READ, WRITE or READWRITE."""
    return str(type(permission).Type.Name(permission.permType))


def _role_lines(name: str, replies: dict[str, Any]) -> list[Cell]:
    """The output of `etcdctl role get`, followed by the same lines for each sharded keyspace."""
    if name == "root" and not replies[""].perm:
        return ["Role root", "KV Read:", (INDENT, "[, <open ended>"), "KV Write:", (INDENT, "[, <open ended>")]
    lines: list[Cell] = []
    for keyspace, reply in replies.items():
        lines += [f"Role {name} in the keyspace {keyspace}" if keyspace else f"Role {name}", *_permission_lines(reply)]
    return lines


def _permission_lines(reply: Any) -> list[Cell]:
    lines: list[Cell] = []
    for title, kind in (("KV Read:", "READ"), ("KV Write:", "WRITE")):
        lines.append(title)
        for permission in reply.perm:
            if kind in _type_of(permission):
                is_prefix = permission.key and prefix_end(permission.key) == permission.range_end
                suffix = (" (prefix ", permission.key, ")") if is_prefix else ()
                lines.append((INDENT, *_range_text(permission.key, permission.range_end), *suffix))
    return lines


def _range_text(key: bytes, end: bytes) -> tuple[Cell, ...]:
    """A range in etcdctl's notation."""
    if not end:
        return (key,)
    return ("[", key, ", <open ended>") if end == _OPEN_END else ("[", key, ", ", end, ")")


def grant_permission(arguments: Sequence[str]) -> int:
    """Run `ostraka role grant-permission ROLE TYPE KEY [END]`. Returns the exit code."""
    parser = command_parser("role grant-permission", "Allow a role to read or write a key or a range of keys.")
    parser.add_argument("role", type=_name)
    parser.add_argument("type", type=str.upper, choices=("READ", "WRITE", "READWRITE"))
    _add_range(parser)
    options = parser.parse_args(arguments)
    key, end = _permission_range(parser, options)
    request = etcd.AuthRoleGrantPermissionRequest(
        name=options.role, perm={"permType": options.type, "key": key, "range_end": end}
    )
    return _send(options, "RoleGrantPermission", request, f"Role {options.role} updated")


def revoke_permission(arguments: Sequence[str]) -> int:
    """Run `ostraka role revoke-permission ROLE KEY [END]`. Returns the exit code."""
    parser = command_parser(
        "role revoke-permission", "Take a permission from a role. Give the range as it was granted."
    )
    parser.add_argument("role", type=_name)
    _add_range(parser)
    options = parser.parse_args(arguments)
    key, end = _permission_range(parser, options)
    request = etcd.AuthRoleRevokePermissionRequest(role=options.role, key=key, range_end=end)
    what = ("range " if end else "key ", *_range_text(os.fsencode(options.key), end))
    return _send(
        options, "RoleRevokePermission", request, ("Permission of ", *what, f" is revoked from role {options.role}")
    )


def _add_range(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("key")
    parser.add_argument("end", nargs="?", help="the first key after the range")
    parser.add_argument("--prefix", action="store_true", help="all keys that begin with KEY")
    parser.add_argument("--from-key", action="store_true", help="all keys from KEY on")
    add_keyspace_option(parser)


def _permission_range(parser: argparse.ArgumentParser, options: argparse.Namespace) -> tuple[bytes, bytes]:
    """`key` and `range_end` of a permission. An empty KEY is the first possible key."""
    if options.prefix + options.from_key + (options.end is not None) > 1:
        parser.error("give only one of END, --prefix and --from-key")
    key = os.fsencode(options.key)
    if options.from_key or (options.prefix and not key):
        return key or _FIRST_KEY, _OPEN_END
    return key or _FIRST_KEY, prefix_end(key) if options.prefix else os.fsencode(options.end or "")


# Authentication.


def enable(arguments: Sequence[str]) -> int:
    """Run `ostraka auth enable`. Returns the exit code."""
    options = command_parser(
        "auth enable", "Require a login for all requests. The user root must exist, and gets the role root."
    ).parse_args(arguments)
    try:
        with open_client(options) as client:
            try:
                client.call(f"{_SERVICE}AuthEnable", etcd.AuthEnableRequest())
            except Refused as error:
                if refusal_texts.ROOT_ROLE_MISSING not in str(error):
                    raise
                with contextlib.suppress(Refused):  # The role exists.
                    client.call(f"{_SERVICE}RoleAdd", etcd.AuthRoleAddRequest(name="root"))
                client.call(f"{_SERVICE}UserGrantRole", etcd.AuthUserGrantRoleRequest(user="root", role="root"))
                client.call(f"{_SERVICE}AuthEnable", etcd.AuthEnableRequest())
    except OstrakaError as error:
        return print_error(error)
    print_as(options.output, ["Authentication Enabled"], ("enabled",), [(True,)], {"enabled": True})
    return DONE


def status(arguments: Sequence[str]) -> int:
    """Run `ostraka auth status`. Returns the exit code."""
    options = command_parser("auth status", "Show if a login is required.").parse_args(arguments)

    def lines(reply: Any) -> list[Cell]:
        return [f"Authentication Status: {str(reply.enabled).lower()}", f"AuthRevision: {reply.authRevision}"]

    table: Table = (("enabled", "revision"), lambda reply: [(reply.enabled, reply.authRevision)])
    return send_request(options, f"{_SERVICE}AuthStatus", etcd.AuthStatusRequest(), lines, table)


delete_user: Final = _change(
    "user delete",
    "Delete a user.",
    ("name",),
    "UserDelete",
    lambda name: etcd.AuthUserDeleteRequest(name=name),
    "User {name} deleted",
)
list_users: Final = _list("user list", "List all users.", "UserList", etcd.AuthUserListRequest, "users")
grant_role: Final = _change(
    "user grant-role",
    "Give a role to a user.",
    ("user", "role"),
    "UserGrantRole",
    lambda user, role: etcd.AuthUserGrantRoleRequest(user=user, role=role),
    "Role {role} is granted to user {user}",
)
revoke_role: Final = _change(
    "user revoke-role",
    "Take a role from a user.",
    ("user", "role"),
    "UserRevokeRole",
    lambda user, role: etcd.AuthUserRevokeRoleRequest(name=user, role=role),
    "Role {role} is revoked from user {user}",
)
add_role: Final = _change(
    "role add",
    "Add a role without permissions.",
    ("name",),
    "RoleAdd",
    lambda name: etcd.AuthRoleAddRequest(name=name),
    "Role {name} created",
)
delete_role: Final = _change(
    "role delete",
    "Delete a role. All its users lose it.",
    ("name",),
    "RoleDelete",
    lambda name: etcd.AuthRoleDeleteRequest(role=name),
    "Role {name} deleted",
)
list_roles: Final = _list("role list", "List all roles.", "RoleList", etcd.AuthRoleListRequest, "roles")
disable: Final = _change(
    "auth disable",
    "Stop requiring a login.",
    (),
    "AuthDisable",
    etcd.AuthDisableRequest,
    "Authentication Disabled",
)
