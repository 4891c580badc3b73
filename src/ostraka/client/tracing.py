"""Spans for OpenTelemetry. They have no keys, values or texts of errors, which may be secret.

This module uses OpenTelemetry only after the program has loaded it, and has set a tracer provider.

Follows:  OpenTelemetry's semantic conventions for database clients and for messaging, and its propagators.
Evidence: tests/client/test_tracing.py.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from importlib import import_module
from typing import Any, Final, Self

import msgspec

_WITHOUT_SDK: Final = ("ProxyTracerProvider", "NoOpTracerProvider")

_begins_traces: Final = ContextVar("begins_traces", default=True)


def is_on() -> bool:
    """True if the program has set a tracer provider."""
    get_provider = getattr(sys.modules.get("opentelemetry.trace"), "get_tracer_provider", None)
    return get_provider is not None and type(get_provider()).__name__ not in _WITHOUT_SDK


class Span:
    """A span that records nothing. As a context, it is the parent of the spans within, and then ends."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *exception: object) -> None:
        """End the span, with the class of its error."""

    def fail(self, kind: type[BaseException] | None) -> None:
        """Record the class of an error."""

    def activate(self) -> None:
        """Become the current span of this thread or task."""

    def deactivate(self) -> None:
        """Restore the current span from before `activate`."""


NO_SPAN: Final = Span()


class _RecordedSpan(Span):
    def __init__(self, name: str, kind: str, attributes: dict[str, str | int], parent: str) -> None:
        self._trace: Final = sys.modules["opentelemetry.trace"]
        self._context: Final = sys.modules["opentelemetry.context"]
        self._parent: Final = _context_of(parent)
        self._outer: Any = None
        self._span: Final = (
            self._trace.get_tracer_provider()
            .get_tracer("ostraka")
            .start_span(name, self._parent, self._trace.SpanKind[kind], attributes)
        )

    def __enter__(self) -> Self:
        self.activate()
        return self

    def __exit__(self, kind: type[BaseException] | None, *exception: object) -> None:
        self.deactivate()
        self.fail(kind)
        self._span.end()

    def fail(self, kind: type[BaseException] | None) -> None:
        if kind is not None and issubclass(kind, Exception):  # A cancellation is no failure.
            self._span.set_attribute("error.type", kind.__qualname__)
            self._span.set_status(self._trace.StatusCode.ERROR)

    def activate(self) -> None:
        self._outer = self._context.get_current()
        self._context.attach(self._trace.set_span_in_context(self._span, self._parent))

    def deactivate(self) -> None:
        self._context.attach(self._outer)  # `detach` fails in another task, and each blocking call has its own.


def span(name: str, kind: str, attributes: dict[str, str | int], parent: str = "") -> Span:
    """Begin a span. `kind`: a name in `SpanKind`. `parent`: a result of `saved_context`; "": the current span."""
    return _RecordedSpan(name, kind, attributes, parent) if is_on() else NO_SPAN


def database_span(operation: str, keyspace: str) -> Span:
    """Begin the span of a call or a transaction. `operation`: its name, or the path of its method."""
    if not is_on():
        return NO_SPAN
    if not (_begins_traces.get() or sys.modules["opentelemetry.trace"].get_current_span().get_span_context().is_valid):
        return NO_SPAN
    name, namespace = operation.rpartition("/")[2], keyspace or "default"
    attributes: dict[str, str | int] = {"db.system.name": "ostraka", "db.operation.name": name}
    return span(f"{name} {namespace}", "CLIENT", attributes | {"db.namespace": namespace})


@contextmanager
def without_new_traces() -> Iterator[None]:
    """Record calls only within a trace. Otherwise each request of a worker that looks for work would begin one."""
    outer = _begins_traces.get()
    _begins_traces.set(False)
    try:
        yield
    finally:
        _begins_traces.set(outer)  # `reset` would fail if a garbage collection ends the coroutine.


def saved_context() -> str:
    """The current context as text, with which another process continues its trace, also one that is not sampled.

    The text has the headers of the program's propagator as JSON. A lone `traceparent` is stored as it is, which
    earlier releases can read.
    """
    headers: dict[str, str] = {}
    if is_on():
        import_module("opentelemetry.propagate").inject(headers)
    if headers.keys() <= {"traceparent"}:
        return headers.get("traceparent", "")
    return msgspec.json.encode(headers).decode()


def _context_of(saved: str) -> Any:
    """The context in a result of `saved_context`. None: there is none."""
    if not saved:
        return None
    try:
        headers = msgspec.json.decode(saved, type=dict[str, str])
    except msgspec.DecodeError:
        headers = {"traceparent": saved}
    return import_module("opentelemetry.propagate").extract(headers)
