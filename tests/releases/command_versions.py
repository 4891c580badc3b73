"""Lists the features, commands, replies and rows of a release, for `test_command_versions`. `record.py` runs it.

The first line has the release's command version. Each other line states one fact on which all nodes must agree, and
begins with the version that has introduced it. It begins with `-` if the source does not declare that version.

The list has only declarations. It lacks what handlers do, their errors' texts, and rows without a struct.
"""

import inspect
import pkgutil
from enum import Enum
from importlib import import_module
from types import UnionType
from typing import Annotated, Literal, Union, get_args, get_origin, get_type_hints

import msgspec

from ostraka.database import commands
from ostraka.database.cluster.settings import SETTINGS
from ostraka.database.execution.declarations import DECLARATIONS
from ostraka.database.features import Feature
from ostraka.model.placement import OPTIONAL_SETTINGS, KeyspaceSettings
from ostraka.sharding import commands as sharded_commands
from ostraka.sharding import remote_steps

PACKAGES = ("ostraka.buckets", "ostraka.database", "ostraka.sharding")
MODULES = ("ostraka.model.buckets", "ostraka.model.lineage", "ostraka.model.placement")
"""The structs of these packages and modules that are encoded as arrays are commands, replies, rows or messages."""

ENVELOPES = (remote_steps.RemoteStep, remote_steps.RemoteResult)
"""These can grow without a command version, since older nodes ignore their later fields, and none is stored."""

LIMITS = ("gt", "ge", "lt", "le", "min_length", "max_length", "pattern")
"""The constraints of `msgspec.Meta` by which a node refuses a value."""


def is_struct(kind):
    return inspect.isclass(kind) and issubclass(kind, msgspec.Struct)


def name_of(kind):
    """A class's package and name. Its module is left out, so that it can move."""
    return f"{kind.__module__.split('.')[1]}.{kind.__name__}"


def is_notice(kind):
    """True for a command without a tag, which can't be proposed."""
    return issubclass(kind, commands.Command) and kind.__struct_config__.tag is None


def encoded_structs():
    names = list(MODULES)
    for package in PACKAGES:
        names += [module.name for module in pkgutil.walk_packages(import_module(package).__path__, f"{package}.")]
    for name in names:
        for kind in filter(is_struct, vars(import_module(name)).values()):
            is_encoded = kind.__struct_config__.array_like and not is_notice(kind)
            if kind.__module__ == name and is_encoded and kind not in ENVELOPES:
                yield kind


class Types:
    """The descriptions of types, and of all classes that they contain."""

    def __init__(self):
        self.lines = []
        self._described = set()

    def describe(self, annotation, owner=""):
        """The text of an annotation. `owner`: the field or query that has it."""
        origin, arguments = get_origin(annotation), get_args(annotation)
        if origin is Annotated:
            limits = [f"{name}={value}" for name in LIMITS if (value := getattr(arguments[1], name)) is not None]
            return f"{self.describe(arguments[0], owner)}({', '.join(limits)})"
        if origin in (Union, UnionType):
            # The structs have their own lines, so that a new version can add one.
            structs = sorted(self.describe(kind) for kind in arguments if is_struct(kind))
            self.lines += [f"- alternative in {owner}: {name}" for name in structs]
            texts = {"struct" if is_struct(kind) else self.describe(kind, owner) for kind in arguments}
            return " | ".join(sorted(texts))
        if origin is Literal:
            return " | ".join(map(repr, arguments))
        if origin is not None:
            return f"{origin.__name__}[{', '.join(self.describe(argument, owner) for argument in arguments)}]"
        if hasattr(annotation, "__supertype__"):
            return self.describe(annotation.__supertype__, owner)
        if not inspect.isclass(annotation):
            return "..." if annotation is ... else repr(annotation)
        if not annotation.__module__.startswith("ostraka."):
            return annotation.__name__
        if annotation not in self._described:
            self._described.add(annotation)
            self.lines += list(self._class_lines(annotation))
        return name_of(annotation)

    def _class_lines(self, kind):
        name = name_of(kind)
        if issubclass(kind, Enum):
            yield from (f"- value {name}.{member.name} = {member.value!r}" for member in kind)
        elif is_struct(kind):
            yield from self._struct_lines(kind)
        else:
            hints = get_type_hints(kind, include_extras=True)
            fields = [f"{field}: {self.describe(hint, f'{name}.{field}')}" for field, hint in hints.items()]
            yield f"- tuple {name}({', '.join(fields)})"

    def _struct_lines(self, kind):
        name, config = name_of(kind), kind.__struct_config__
        fields = msgspec.structs.fields(kind)
        if kind is KeyspaceSettings:  # The others have versions of their own, and its row omits their defaults.
            fields = [field for field in fields if field.required]
        tag = "" if config.tag is None else f", tag {config.tag}"
        # An older node refuses any further field of such a struct, so even a new version can't add one.
        limit = f", at most {len(fields)} fields" if config.forbid_unknown_fields else ""
        yield f"- struct {name}: {'array' if config.array_like else 'map'}{tag}{limit}"
        for position, field in enumerate(fields):
            yield f"- field {position} of {name}: {self.field(field, name)}"

    def field(self, field, struct):
        text = f"{field.encode_name}: {self.describe(field.type, f'{struct}.{field.encode_name}')}"
        if field.required:
            return text
        default = field.default if field.default_factory is msgspec.NODEFAULT else field.default_factory()
        return f"{text} = {msgspec.json.encode(default).decode()}"


def lines():
    types = Types()
    yield str(commands.COMMAND_VERSION)
    for feature in Feature:
        # The title is part of a refusal that members compare.
        engines = "not with PBFT" if feature.why_not_pbft else feature.pbft or "all engines"
        yield f"{feature.version} feature {feature.name}: {feature.title}; {engines}"
    for kind, declared in DECLARATIONS.items():
        version = declared.feature.version if declared.feature else 1
        yield f"{version} command {types.describe(kind)}"
    for position, (name, field) in enumerate(OPTIONAL_SETTINGS.items()):
        text = types.field(field, name_of(KeyspaceSettings))
        yield f"{SETTINGS[name].feature.version} keyspace setting {position}: {text}"
    for kind in get_args(sharded_commands.AnyCommand):
        yield f"- sharded command {types.describe(kind)}"
    for query, number in remote_steps.QUERY_NUMBERS.items():
        answer = types.describe(remote_steps.RESULT_DECODERS[number].__self__.type, f"the answer to {name_of(query)}")
        yield f"- sharded query {number}: {types.describe(query)} -> {answer}"
    for kind in encoded_structs():
        types.describe(kind)
    yield from types.lines


if __name__ == "__main__":
    print(*lines(), sep="\n")
