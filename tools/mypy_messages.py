"""A plugin that gives mypy the types of the messages in `ostraka.api.etcd`.

That module creates its classes at run time, from the `.proto` files. At each start of mypy, this plugin derives a stub
from the same files, which mypy reads in place of the module. So the stub is never outdated.

To mypyc and other checkers, each message is `Any`, so the annotations cost nothing at run time.

Evidence: tests/api/typed_fields.py.
"""

from collections.abc import Iterator
from hashlib import sha256
from pathlib import Path
from runpy import run_path

from google.protobuf.descriptor import Descriptor, FieldDescriptor
from mypy.options import Options
from mypy.plugin import Plugin, ReportConfigContext

API = Path(__file__).parents[1] / "src/ostraka/api"
STUB = Path(__file__).parents[1] / "build/messages.pyi"

SCALARS = {FieldDescriptor.TYPE_BOOL: "bool", FieldDescriptor.TYPE_BYTES: "bytes", FieldDescriptor.TYPE_STRING: "str"}
"""The types of fields that are neither messages nor integers."""

HEADER = """\
# mypy: disable-error-code="empty-body"
from __future__ import annotations
from collections.abc import Iterable, MutableSequence
from typing import Any, ClassVar, Literal, Never, Self, TypeVar

_Item = TypeVar("_Item")

class _Messages(MutableSequence[_Item]):
    def add(self, **fields: Any) -> _Item: ...

class _Message:
    DESCRIPTOR: ClassVar[Any]
    @classmethod
    def FromString(cls, data: bytes | bytearray | memoryview) -> Self: ...
    def SerializeToString(self) -> bytes: ...
    def ByteSize(self) -> int: ...
    def CopyFrom(self, other: Self) -> None: ...
    def MergeFrom(self, other: Self) -> None: ...
    def SetInParent(self) -> None: ...
"""


class MessageTypes(Plugin):
    def __init__(self, options: Options) -> None:
        super().__init__(options)
        self._stub = stub()
        if not STUB.exists() or STUB.read_text() != self._stub:
            STUB.parent.mkdir(exist_ok=True)
            STUB.write_text(self._stub)
        options.shadow_file = [*(options.shadow_file or ()), [str(API / "etcd.py"), str(STUB)]]

    def report_config_data(self, ctx: ReportConfigContext) -> str | None:
        """Outdate mypy's cache of the module when a `.proto` file changes."""
        return sha256(self._stub.encode()).hexdigest() if ctx.id == "ostraka.api.etcd" else None


def plugin(version: str) -> type[Plugin]:
    return MessageTypes


def stub() -> str:
    """The source of a module with a class for each message."""
    schema = run_path(str(API / "schema.py"))  # An import could find another installation than this checkout.
    lines = [HEADER]
    for file in map(schema["complete_pool"]().FindFileByName, schema["FILES"]):
        if file.package in schema["PACKAGES"]:
            for message in file.message_types_by_name.values():
                lines.append(f"class {message.name}(_Message):")
                lines += [f"    {line}" for line in _members(message)]
    return "\n".join(lines)


def _members(message: Descriptor) -> Iterator[str]:
    for enum in message.enum_types:
        yield f"{enum.name}: ClassVar[Any]"
        yield from [f"{value.name}: ClassVar[int]" for value in enum.values]
    parameters = ["self", "*"] if message.fields else ["self"]
    for field in message.fields:
        read, given = _types(field)
        yield f"{field.name}: {read}"
        parameters.append(f"{field.name}: {given} | None = None")
    yield f"def __init__({', '.join(parameters)}) -> None: ..."
    names = _one_of([*message.fields_by_name, *message.oneofs_by_name])
    yield f"def HasField(self, name: {names}) -> bool: ..."
    yield f"def ClearField(self, name: {names}) -> None: ..."
    choices = _one_of([field.name for field in message.fields if field.containing_oneof])
    yield f"def WhichOneof(self, name: {_one_of([*message.oneofs_by_name])}) -> {choices} | None: ..."


def _types(field: FieldDescriptor) -> tuple[str, str]:
    """The type that a field has, and the type that the constructor takes for it."""
    if field.message_type:
        read = field.message_type.name
        given = f"{read} | dict[str, Any]"
    elif field.enum_type:
        read = "int"
        given = "int | str"
    else:
        read = given = SCALARS.get(field.type, "int")
    if field.is_repeated:
        return f"{'_Messages' if field.message_type else 'MutableSequence'}[{read}]", f"Iterable[{given}]"
    return read, given


def _one_of(names: list[str]) -> str:
    return f"Literal{names}" if names else "Never"
