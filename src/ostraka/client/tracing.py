"""Spans for OpenTelemetry. They have no keys, values or texts of errors, which may be secret.

This module never imports OpenTelemetry: a program that has set a tracer provider has done so.

Follows:  OpenTelemetry's semantic conventions for database clients and for messaging; W3C Trace Context.
Evidence: tests/client/test_tracing.py.
"""

from __future__ import annotations

import sys
from typing import Any, Final, Self

_WITHOUT_SDK: Final = ("ProxyTracerProvider", "NoOpTracerProvider")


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
        self._outer: Any = None
        self._span: Final = (
            self._trace.get_tracer_provider()
            .get_tracer("ostraka")
            .start_span(name, _context_of(parent), self._trace.SpanKind[kind], attributes)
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
        self._context.attach(self._trace.set_span_in_context(self._span))

    def deactivate(self) -> None:
        self._context.attach(self._outer)  # `detach` fails in another task, and each blocking call has its own.


def span(name: str, kind: str, attributes: dict[str, str | int], parent: str = "") -> Span:
    """Begin a span. `kind`: a name in `SpanKind`. `parent`: a result of `traceparent`; "": the current span."""
    return _RecordedSpan(name, kind, attributes, parent) if is_on() else NO_SPAN


def database_span(operation: str, keyspace: str) -> Span:
    """Begin the span of a call or a transaction. `operation`: its name, or the path of its method."""
    if not is_on():
        return NO_SPAN
    name, namespace = operation.rpartition("/")[2], keyspace or "default"
    attributes: dict[str, str | int] = {"db.system.name": "ostraka", "db.operation.name": name}
    return span(f"{name} {namespace}", "CLIENT", attributes | {"db.namespace": namespace})


def traceparent() -> str:
    """The current span as text, with which another process continues its trace. Empty: none is recorded."""
    found = sys.modules["opentelemetry.trace"].get_current_span().get_span_context() if is_on() else None
    return f"00-{found.trace_id:032x}-{found.span_id:016x}-01" if found and found.trace_flags.sampled else ""


def _context_of(parent: str) -> Any:
    trace = sys.modules["opentelemetry.trace"]
    try:
        _, trace_id, span_id, flags = (int(part, 16) for part in parent.split("-"))
    except ValueError:
        return None
    remote = trace.SpanContext(trace_id, span_id, is_remote=True, trace_flags=trace.TraceFlags(flags))
    return trace.set_span_in_context(trace.NonRecordingSpan(remote))
