"""The parser for our `.proto` files, and the private descriptor pool that it fills.

The default pool of `google.protobuf` allows each name only once in a process. So an application that also imports a
client generated from etcd's files would fail. A private pool avoids this, and needs no generated code.

The parser supports a part of proto3: package, import, option go_package, message, enum, oneof, repeated, service.
A descriptor set would need protoc for each installation from source, and again after each change of a `.proto` file.

A file is parsed when one of its types is first used, so that a short program starts quickly. This needs no lock: the
pool accepts the same file twice.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import Any

from google.protobuf.descriptor_pb2 import (
    DescriptorProto,
    EnumDescriptorProto,
    FieldDescriptorProto,
    FileDescriptorProto,
    ServiceDescriptorProto,
)
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message_factory import GetMessageClass

FILES = (
    "kv.proto",
    "auth.proto",
    "lease.proto",
    "rpc.proto",
    "election.proto",
    "lock.proto",
    "health.proto",
    "reflection_v1.proto",
    "reflection_v1alpha.proto",
    "sessions.proto",
    "history.proto",
    "objects.proto",
    "mirror.proto",
    "joining.proto",
    "keyspaces.proto",
    "buckets.proto",
    "nodes.proto",
    "monitoring.proto",
)
"""The `.proto` files."""

PACKAGES = ("etcdserverpb", "mvccpb", "authpb", "leasepb", "v3electionpb", "v3lockpb", "grpc.health.v1", "ostraka.v1")

_TOKEN = re.compile(r'//[^\n]*|("[^"]*"|[\w.]+|[{}()=;])|(\S)')
_IMPORT = re.compile(r'\nimport "(.+)";')
_DECLARATION = re.compile(r"\n(?:package|message|service) ([\w.]+)")
_OPTIONAL, _REPEATED = FieldDescriptorProto.LABEL_OPTIONAL, FieldDescriptorProto.LABEL_REPEATED
_SCALARS = {
    name: getattr(FieldDescriptorProto, f"TYPE_{name.upper()}")
    for name in ("bool", "bytes", "int32", "int64", "string", "uint32", "uint64")
}


def tokens(text: str) -> Iterator[str]:
    """The tokens of a `.proto` text, without comments. Raises ValueError for an unexpected character."""
    for match in _TOKEN.finditer(text):
        if match[2]:
            raise ValueError(f"unexpected {match[2]!r} at offset {match.start()} of a .proto text")
        if match[1]:
            yield match[1]


class Parser:
    """Parses one `.proto` text. `known` has the full names of all types so far, with True for enums."""

    def __init__(self, name: str, text: str, known: dict[str, bool]) -> None:
        self.file = FileDescriptorProto(name=name)
        self.known = known
        self.next = tokens(text).__next__
        self.unresolved: list[tuple[str, FieldDescriptorProto]] = []
        self.read()
        for scope, field in self.unresolved:
            field.type_name = self.resolve(scope, field.type_name)
            field.type = FieldDescriptorProto.TYPE_ENUM if known[field.type_name] else FieldDescriptorProto.TYPE_MESSAGE

    def expect(self, *wanted: str) -> None:
        for word in wanted:
            if (token := self.next()) != word:
                raise ValueError(f"{self.file.name}: {word!r} expected, {token!r} found")

    def read(self) -> None:
        while True:
            try:
                word = self.next()
            except StopIteration:
                return
            match word:
                case "syntax":
                    self.expect("=", '"proto3"', ";")
                    self.file.syntax = "proto3"
                case "package":
                    self.file.package = self.next()
                    self.expect(";")
                case "import":
                    self.file.dependency.append(self.next().strip('"'))
                    self.expect(";")
                case "option":
                    self.expect("go_package", "=")
                    self.file.options.go_package = self.next().strip('"')
                    self.expect(";")
                case "message":
                    self.message(self.file.message_type.add(), f".{self.file.package}")
                case "enum":
                    self.enum(self.file.enum_type.add(), f".{self.file.package}")
                case "service":
                    self.service(self.file.service.add())
                case _:
                    raise ValueError(f"{self.file.name}: unexpected {word!r}")

    def message(self, message: DescriptorProto, scope: str) -> None:
        message.name = self.next()
        scope = f"{scope}.{message.name}"
        self.known[scope] = False
        self.expect("{")
        while (word := self.next()) != "}":
            match word:
                case "enum":
                    self.enum(message.enum_type.add(), scope)
                case "oneof":
                    message.oneof_decl.add(name=self.next())
                    self.expect("{")
                    while (kind := self.next()) != "}":
                        self.field(message, scope, kind, _OPTIONAL).oneof_index = len(message.oneof_decl) - 1
                case "repeated":
                    self.field(message, scope, self.next(), _REPEATED)
                case _:
                    self.field(message, scope, word, _OPTIONAL)

    def field(self, message: DescriptorProto, scope: str, kind: str, label: Any) -> FieldDescriptorProto:
        name = self.next()
        self.expect("=")
        field = message.field.add(name=name, number=int(self.next()), label=label, json_name=json_name(name))
        self.expect(";")
        if kind in _SCALARS:
            field.type = _SCALARS[kind]
        else:
            field.type_name = kind
            self.unresolved.append((scope, field))
        return field

    def enum(self, enum: EnumDescriptorProto, scope: str) -> None:
        enum.name = self.next()
        self.known[f"{scope}.{enum.name}"] = True
        self.expect("{")
        while (name := self.next()) != "}":
            self.expect("=")
            enum.value.add(name=name, number=int(self.next()))
            self.expect(";")

    def service(self, service: ServiceDescriptorProto) -> None:
        service.name = self.next()
        self.expect("{")
        while (word := self.next()) != "}":
            if word != "rpc":
                raise ValueError(f"{self.file.name}: 'rpc' expected, {word!r} found")
            method = service.method.add(name=self.next())
            self.expect("(")
            if (kind := self.next()) == "stream":
                method.client_streaming, kind = True, self.next()
            method.input_type = self.resolve(f".{self.file.package}", kind)
            self.expect(")", "returns", "(")
            if (kind := self.next()) == "stream":
                method.server_streaming, kind = True, self.next()
            method.output_type = self.resolve(f".{self.file.package}", kind)
            self.expect(")", ";")

    def resolve(self, scope: str, name: str) -> str:
        """The full name of a type, searched from the innermost scope outwards. A service may precede its types."""
        while scope:
            if f"{scope}.{name}" in self.known:
                return f"{scope}.{name}"
            scope = scope.rpartition(".")[0]
        return f".{name}" if "." in name else f".{self.file.package}.{name}"


def json_name(name: str) -> str:
    """The JSON name that protoc derives from a field's name."""
    return re.sub("_+(.?)", lambda match: match[1].upper(), name)


# All are read at once: an upgrade may replace the files while this process runs.
_TEXTS = {name: (Path(__file__).with_name("protocols") / name).read_text(encoding="utf-8") for name in FILES}
_pool = DescriptorPool()


def _files_by_declaration() -> dict[str, str]:
    """The file of each message and service, by its full name."""
    files: dict[str, str] = {}
    for file, text in _TEXTS.items():
        package, *names = _DECLARATION.findall(text)
        files |= {f"{package}.{name}": file for name in names}
    return files


_FILE_OF = _files_by_declaration()


@cache
def load(name: str) -> Parser:
    """Parse a file, and add it to the pool after the files that it imports."""
    known: dict[str, bool] = {}
    for imported in _IMPORT.findall(_TEXTS[name]):
        known |= load(imported).known
    parser = Parser(name, _TEXTS[name], known)
    _pool.AddSerializedFile(parser.file.SerializeToString())
    return parser


def complete_pool() -> DescriptorPool:
    """The private descriptor pool with all files. It shares no types with other libraries."""
    for name in FILES:
        load(name)
    return _pool


@cache
def message(name: str) -> Any:
    """The message class with this full name. Raises KeyError if it doesn't exist."""
    load(_FILE_OF[name])
    return GetMessageClass(_pool.FindMessageTypeByName(name))


def service(name: str) -> Any:
    """The descriptor of the service with this full name. Raises KeyError if it doesn't exist."""
    load(_FILE_OF[name])
    return _pool.FindServiceByName(name)


def separate_message(text: str, name: str) -> Any:
    """The message class with this full name in a `.proto` text that is no part of the API."""
    pool = DescriptorPool()
    pool.AddSerializedFile(Parser(name, text, {}).file.SerializeToString())
    return GetMessageClass(pool.FindMessageTypeByName(name))
