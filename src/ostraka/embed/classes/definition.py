"""Definitions of replicated classes: their methods become commands, and the attributes of an object are its state.

All values are encoded with msgpack. Annotations tell the types to decode. A call has corrections for the standard types
and zones that msgpack loses. If an argument would still arrive changed, the call is refused.
"""

from __future__ import annotations

import builtins
import contextlib
import copy
import decimal
import functools
import inspect
import re
import sys
import traceback
from collections.abc import Callable, Mapping, Sequence
from types import FunctionType
from typing import Any, Final, Generic, TypeVar, get_type_hints

import msgspec

from ostraka.embed.classes.class_code import ClassCode
from ostraka.embed.classes.fingerprint import digest_of
from ostraka.embed.classes.outside_inputs import InputSearch
from ostraka.embed.classes.reach import reached_values
from ostraka.embed.marks import READS, UNCHANGED
from ostraka.embed.state.order import declares_set, in_order
from ostraka.embed.state.snapshots import StateFormat
from ostraka.errors import ConfigurationError, NotSupported, Refused
from ostraka.values.declarations import classes_of, fields_of, types_of
from ostraka.values.differences import Difference, corrected, differences, encode_corrections, is_plainly_same
from ostraka.values.shapes import MAX_DEPTH, SCALARS, Shape, TooDeep
from ostraka.values.tagged import LARGEST, SMALLEST

R = TypeVar("R")
Parameters = dict[str, bytes]
"""The names of a method's parameters, each with its encoded default; b"" if it has none."""

encode: Final = msgspec.msgpack.Encoder().encode

MAX_ARGUMENT_DEPTH: Final = MAX_DEPTH // 2  # Nesting levels. An object may have more, to store its arguments.

CORRECTED: Final = "+"  # Follows the name of the method in a call with corrections.
_CONSTANTS: Final = {type(None), bool, float}
_SEQUENCES: Final = {list, tuple}
_EXACT: Final = (bool, int, float, str, bytes)  # Annotated types for which `type(argument)` is a sufficient check.
_ADDRESS: Final = re.compile(r" at 0x[0-9a-fA-F]+(?=>)")  # In the text of an object, such as <Car object at 0x7f01>.


class Failed(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The exception that a method has raised. It is part of the reply, so it is the same on all replicas."""

    type: str  # The name of its class. Empty: the method was not called.
    message: str
    arguments: msgspec.Raw  # Its encoded arguments, or None if they are not plain data.


class Replies(msgspec.Struct, Generic[R], frozen=True, array_like=True, gc=False):
    """The replies to a list of calls."""

    results: list[R]  # One for each call. A failed one has None.
    failures: dict[int, Failed]  # The exceptions, by the positions of their calls.


class CorrectedCall(bytes):
    """An encoded call with corrections for its arguments. Members know it since command version 13."""

    plain: bytes  # The call without corrections of parts that have no annotation.
    refusal: str  # The error message for a cluster that takes no corrections.
    plain_refusal: str  # The same for one that takes only those of `plain`; empty: they are all.


def _correct_arguments(call: Any) -> None:
    try:
        call.arguments = corrected(call.arguments, call.corrections)
    except LookupError as error:  # Such as a zone that is not installed here. Then the call can't be decoded.
        raise ValueError(str(error)) from None


class Method:
    """A method of a replicated class, with the types of its arguments and its result."""

    def __init__(self, owner: str, instance: str, name: str, function: FunctionType, module: str = "") -> None:
        """`owner`, `module`: the names of the class and its module. `instance`: the name of its object."""
        self.module: Final = module
        self._body: Final = getattr(inspect.unwrap(function), "__code__", None)
        self.name: Final = name  # That of a decorated function may differ.
        self.key: Final = f"{instance}.{self.name}"  # The method's name in the log.
        self.reads: Final = getattr(function, READS, False)
        self.full_name: Final = f"{owner}.{self.name}"
        signature = inspect.signature(function)
        self._signature: Final = signature.replace(parameters=list(signature.parameters.values())[1:])
        if inspect.iscoroutinefunction(function) or inspect.isgeneratorfunction(function):
            raise ConfigurationError(f"{self.full_name} must be an ordinary function, not a coroutine or generator")
        for parameter in self._signature.parameters.values():
            if parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD):
                raise ConfigurationError(f"{self.full_name}: give each argument a name, instead of *{parameter.name}")
        named = [
            parameter.name
            for parameter in self._signature.parameters.values()
            if parameter.kind is parameter.KEYWORD_ONLY
        ]
        self.function: Final[Callable[..., Any]] = _with_positions(function, named) if named else function
        self.parameters: Final = {
            argument: _encoded_default(parameter) for argument, parameter in self._signature.parameters.items()
        }
        # The number of arguments that need no binding to the signature.
        self._count: Final = -1 if named else len(self._signature.parameters)
        hints = get_type_hints(function, include_extras=True)
        self.types: Final = [hints.get(argument, Any) for argument in self._signature.parameters]  # Of its arguments.
        self._fits: Final = _exact_check(self.types) if all(kind in _EXACT for kind in self.types) else _never
        # The type of an encoded call: `[key, arguments]`. Many calls of different methods are decoded at once.
        self.call_type: Final[type[msgspec.Struct]] = msgspec.defstruct(
            "Call",
            [("arguments", tuple[tuple(self.types)])],  # type: ignore[misc]
            array_like=True,
            tag=self.key,
            gc=False,
        )
        self.corrected_call_type: Final[type[msgspec.Struct]] = msgspec.defstruct(
            "Call",
            [("corrections", bytes)],
            bases=(self.call_type,),
            tag=self.key + CORRECTED,
            namespace={"__post_init__": _correct_arguments},
        )
        self._decode_call: Final[Callable[[bytes], Any]] = msgspec.msgpack.Decoder(
            self.call_type | self.corrected_call_type
        ).decode
        self._argument_types: Final = [*map(types_of, self.types)]
        result = hints.get("return", Any)
        self.result_types: Final = types_of(result)
        self.decode_result: Final[Callable[[Any], Any]] = msgspec.msgpack.Decoder(result).decode
        self.decode_replies: Final[Callable[[bytes], Replies[Any]]] = msgspec.msgpack.Decoder(
            Replies[result]  # type: ignore[valid-type]
        ).decode
        self._returns_sets: Final = declares_set(hints.get("return"))

    def encode_result(self, result: Any, is_exact: bool = True) -> Any:
        """Encode a result, with the items of sets in an order that is the same on all replicas.

        Constants are returned unchanged: they are encoded later, with the other results. `is_exact`: see `in_order`.
        """
        kind = type(result)
        if kind in _CONSTANTS or (kind is int and SMALLEST <= result <= LARGEST):
            return result
        try:
            is_flat = kind in SCALARS or (kind in _SEQUENCES and SCALARS.issuperset(map(type, result)))
            if not is_flat and Shape(result).has_sets:
                result = in_order(result, is_exact, self._returns_sets or isinstance(result, set | frozenset))
        except TooDeep as error:
            if is_exact:  # Without a limit, the encoding would fail at a depth that differs between replicas.
                raise ValueError(f"the result of {self.full_name} can't be returned: {error}") from None
        return msgspec.Raw(encode(result))

    def encode_call(self, arguments: tuple[Any, ...], named: Mapping[str, Any]) -> bytes:
        """Encode a call. Raises TypeError if the arguments don't fit the method, or would arrive changed."""
        if named or len(arguments) != self._count:
            bound = self._signature.bind(*arguments, **named)
            bound.apply_defaults()
            arguments = tuple(bound.arguments.values())
        try:
            encoded = encode((self.key, arguments))
            if not self._fits(*arguments):
                # Each level takes at least one byte.
                if len(encoded) > MAX_ARGUMENT_DEPTH and len(Shape(arguments).types) > MAX_ARGUMENT_DEPTH + 1:
                    raise TooDeep
                decoded = self._decode_call(encoded).arguments  # This finds wrong types before the call is sent.
                if not is_plainly_same(arguments, decoded):
                    return self._with_corrections(arguments, decoded, encoded)
        except (RecursionError, TooDeep):
            raise TypeError(f"{self.full_name}: an argument has more than {MAX_ARGUMENT_DEPTH} levels") from None
        except (TypeError, ValueError, msgspec.DecodeError, OverflowError) as error:
            raise TypeError(f"{self.full_name}: {error}") from None
        return encoded

    def _with_corrections(self, arguments: tuple[Any, ...], decoded: tuple[Any, ...], encoded: bytes) -> bytes:
        """Add corrections to a call. Raises TypeError for a part that needs a class which other members may lack."""
        changes: list[Difference] = []
        for position, types in enumerate(self._argument_types):
            changes += differences(arguments[position], decoded[position], types, (position,), is_strict=True)
        if not changes:
            return encoded
        for change in changes:
            if not _can_be_corrected(change):
                raise TypeError(self._refusal(change))

        def with_parts(parts: list[Difference]) -> bytes:
            return encode((self.key + CORRECTED, arguments, encode_corrections(parts))) if parts else encoded

        undeclared = [change for change in changes if not is_declared(change)]
        call = CorrectedCall(with_parts(changes))
        call.plain = with_parts([*filter(is_declared, changes)]) if undeclared else bytes(call)
        call.refusal = self._refusal(changes[0])
        call.plain_refusal = self._refusal(undeclared[0]) if undeclared else ""
        self._decode_call(call)  # A call that can't be decoded would stop all members.
        return call

    def _refusal(self, change: Difference) -> str:
        name = [*self._signature.parameters][int(change.path[0])]
        reason = str(change)
        if not is_declared(change):
            reason = f"annotate its {type(change.before).__name__} with exact classes, or convert it before the call"
        return f"the argument `{name}` would arrive changed: {reason}; nothing was done"

    def default_of(self, name: str) -> Any:
        """A copy of a parameter's default. Raises TypeError if it has none."""
        parameter = self._signature.parameters[name]
        if parameter.default is parameter.empty:
            raise TypeError(f"it needs the argument `{name}`")
        return copy.deepcopy(parameter.default)

    def needs_rollback(self, error: BaseException) -> bool:
        """False if this method itself has raised an exception with the mark of `unchanged`."""
        if not isinstance(error, Exception) or UNCHANGED not in vars(error):
            return True
        bodies = [frame.f_code for frame, _ in traceback.walk_tb(error.__traceback__)]
        error.__traceback__ = None  # A constant exception would collect the frames of all calls.
        return bodies[-1] is not self._body or self._body in bodies[:-1]

    def call_on(self, instance: Any, encoded: bytes) -> Any:
        """Execute an encoded call on this object."""
        return self.function(instance, *self._decode_call(encoded).arguments)


def _encoded_default(parameter: inspect.Parameter) -> bytes:
    with contextlib.suppress(TypeError, ValueError, OverflowError):
        return encode(parameter.default)
    return b""


def is_declared(difference: Difference) -> bool:
    """True if this part has an annotation."""
    return Any not in classes_of(difference.types)


def _can_be_corrected(difference: Difference) -> bool:
    try:
        encode_corrections([difference])
    except ValueError:
        return False
    return fields_of(type(difference.after)) is None  # A method that declares a class must not get a dict.


def _with_positions(function: Callable[..., Any], named: Sequence[str]) -> Callable[..., Any]:
    """The function with its keyword-only parameters, which are `named`, as the last positional ones."""
    count = len(named)
    return lambda *arguments: function(*arguments[:-count], **dict(zip(named, arguments[-count:], strict=True)))


def _exact_check(types: Sequence[type]) -> Callable[..., bool]:
    """A function that returns True if its arguments have exactly these types. One or two are checked without a list."""
    match types:
        case [first]:
            return lambda one: type(one) is first
        case [first, second]:
            return lambda one, two: type(one) is first and type(two) is second
        case _:
            return lambda *arguments: [*map(type, arguments)] == types


def _never(*arguments: Any) -> bool:
    """The check for methods with other types. It always fails, so each call is checked by decoding it."""
    return False


class Definition(StateFormat):
    """A replicated class, under the name that the log and the snapshots use for its object."""

    def __init__(self, cls: Any, name: str = "") -> None:
        """Raises ConfigurationError if objects of the class can't be replicated."""
        if not isinstance(cls, type):
            raise ConfigurationError(f"only a class can be replicated, not {cls!r}")
        self.name: Final = name or cls.__name__
        self.has_own_name: Final = bool(name)
        functions = {
            method_name: function
            for owner in reversed(cls.__mro__[:-1])
            for method_name, function in vars(owner).items()
            if isinstance(function, FunctionType) and not method_name.startswith("_")
        }
        self.methods: Final = {
            method_name: Method(cls.__name__, self.name, method_name, function, cls.__module__)
            for method_name, function in functions.items()
        }
        if not self.methods:
            raise ConfigurationError(f"{cls.__name__} has no public methods that could be called")
        if "at" in self.methods:
            raise ConfigurationError(f"{cls.__name__}.at needs another name: `at` chooses the level of reads")
        self._outside_inputs: dict[str, str] | None = None
        super().__init__(cls)

    @functools.cached_property
    def code(self) -> ClassCode:
        """It is taken when the node starts, since the module may define constants below `replicate`."""
        return ClassCode(self.cls)

    @functools.cached_property
    def decimal_context(self) -> decimal.Context:
        """The context at the member's start. Callbacks of the event loop have those of various threads and tasks."""
        return decimal.getcontext().copy()

    @property
    def parts(self) -> dict[str, str]:
        return self.code.parts

    @property
    def fingerprint(self) -> str:
        return digest_of(self.parts)

    @functools.cached_property
    def values(self) -> dict[str, str]:
        """The digests of the values that may decide the state. A read may well return its member's site."""
        return reached_values(
            self.code, ["__init__", *[name for name, method in self.methods.items() if not method.reads]]
        )

    def refusal_of(self, method: Method) -> str:
        """The reason why new calls of a method are refused; "" if they are not."""
        if found := self.find_outside_inputs().get(method.name):
            return (
                f"{method.full_name} was not called, since {found}. Each member would get another value, and again "
                "after a restart: pass it as an argument, or mark a method that changes nothing with @ostraka.read; "
                "see docs/use/embedding.md#rules-for-replicated-classes"
            )
        return ""

    def find_outside_inputs(self) -> dict[str, str]:
        """The location at which each write uses the clock or random numbers, by its name; "" if it does not."""
        if self._outside_inputs is None:
            search = InputSearch(self.restore(self.initial), self.code.loaded)
            initial = search.in_constructor()
            writes = [name for name, method in self.methods.items() if not method.reads]
            self._outside_inputs = {name: search.in_method(name) or initial for name in writes}
        return self._outside_inputs

    def modules(self) -> set[str]:
        return self.code.loaded.modules

    @functools.cached_property
    def initial_attributes(self) -> list[str]:
        return list(getattr(self.restore(self.initial), "__dict__", ()))


def failure_of(error: BaseException, is_exact: bool = True) -> Failed:
    """Describe an exception for the caller, without anything that differs between replicas. This never fails.

    `is_exact`: see `in_order`.
    """
    arguments, message = None, ""
    try:
        has_sets = Shape(error.args).has_sets
        plain = [_ADDRESS.sub("", arg) if isinstance(arg, str) else arg for arg in error.args]
        plain = in_order([_printable(arg) if type(arg) is str else arg for arg in plain], is_exact, True)
        with contextlib.suppress(TypeError, OverflowError, UnicodeEncodeError):
            arguments = encode(plain)
        is_unchanged = plain == [*error.args] or (arguments is None and not (has_sets and is_exact))
        message = str(error if is_unchanged else Exception(*plain))
    except MemoryError:
        raise
    except Exception:  # noqa: BLE001 - this runs the user's `__str__`, and `str` refuses huge numbers.
        message = "(it has no text)"
    return Failed(type(error).__name__, _printable(_ADDRESS.sub("", message)), msgspec.Raw(arguments or encode(None)))


def _printable(text: str) -> str:
    """Escape the surrogates of a text, which UTF-8 can't encode."""
    return text.encode(errors="backslashreplace").decode()


def error_of(definition: Definition, method: Method, failed: Failed) -> Exception:
    """The exception that a method has raised. Its class must be built-in, or belong to the module of the method."""
    if not failed.type:
        return NotSupported(f"{failed.message}; call it once most members run code that can; nothing was done")
    module = sys.modules.get(definition.cls.__module__)
    kind = getattr(module, failed.type, None) or getattr(builtins, failed.type, None)
    if isinstance(kind, type) and fits_future(kind):
        with contextlib.suppress(Exception):  # There are no `args`, or the class has other parameters.
            error: Exception = kind(*msgspec.msgpack.decode(failed.arguments))
            return error
    return Refused(f"{method.full_name} has raised {failed.type}: {failed.message}; the state is unchanged")


def fits_future(kind: type) -> bool:
    """True if a future can raise this exception in its caller's task, without ending the event loop."""
    return issubclass(kind, Exception) and not issubclass(kind, StopIteration)
