"""Spans of calls, transactions, items and steps, with OpenTelemetry's SDK."""

import subprocess
import sys
from dataclasses import dataclass

import pytest
from opentelemetry import baggage, context, propagate, trace

from ostraka.client import AsyncClient, Client
from ostraka.errors import Undone
from ostraka.recipes import AsyncQueue, Queue
from tests.client.recipes.recipe_steps import saga_of

from .workers import member as member

sdk = pytest.importorskip("opentelemetry.sdk.trace", reason="OpenTelemetry's SDK is not installed")


class Spans(sdk.SpanProcessor):
    def __init__(self, provider):
        self.ended, self.begin = [], provider.get_tracer("test").start_as_current_span
        provider.add_span_processor(self)

    def on_end(self, span):
        self.ended.append(span)

    def paths(self):
        """The name of each span, after those of its ancestors."""
        by_id = {each.context.span_id: each for each in self.ended}

        def path(span):
            return f"{path(by_id[span.parent.span_id])} > {span.name}" if span.parent else span.name

        return [*map(path, self.ended)]


@pytest.fixture
def spans(member, monkeypatch):
    provider = sdk.TracerProvider(shutdown_on_exit=False)
    monkeypatch.setattr(trace, "get_tracer_provider", lambda: provider)
    found = Spans(provider)
    yield found
    assert not any("secret" in each.to_json() for each in found.ended)


def test_calls_and_transactions_are_spans_without_values(member, spans):
    with Client(member) as client, spans.begin("request"):
        client.transactional(lambda t: t.put("secret", t.get("secret") or "secret"))()
        with pytest.raises(KeyError), client.transaction():
            raise KeyError("secret")
        client.get("secret")
    *_, failed, read, _ = spans.ended
    within = "request > Transaction default > "
    assert {f"{within}Range default", f"{within}Commit default", "request > Range default"} <= {*spans.paths()}
    assert read.kind is trace.SpanKind.CLIENT and read.attributes["db.operation.name"] == "Range"
    assert failed.attributes["error.type"] == "KeyError" and not failed.status.is_ok and read.status.is_ok


@dataclass
class User:
    name: str


async def test_a_selection_leaves_the_span_of_its_caller_current(member, spans):
    async with AsyncClient(member) as client:
        users = client.collection("users", User, key="name")
        await users.put(User("ann"))
        with spans.begin("request") as request:
            await users.find()
            assert trace.get_current_span() is request
    assert "request > Range default" in spans.paths()


def test_a_trace_continues_through_a_queue_and_its_failed_attempts(member, spans):
    with Client(member) as client, Queue(client, "mails", retry_delay=0) as queue:
        with spans.begin("request"):
            queue.put("secret")
        with pytest.raises(KeyError), queue.take():
            raise KeyError("secret")
        with queue.take():
            client.put("secret")
        assert trace.get_current_span() is trace.INVALID_SPAN and not client.get_prefix("__mails/traces/").kvs
    assert spans.paths().count(item := "request > send mails > process mails") == 2
    assert f"{item} > Put default" in spans.paths()


async def test_a_trace_continues_in_the_workers_of_queues_and_sagas(member, spans):
    async def begin_order(item):
        await saga.start(client, "1", "secret")
        await queue.close()

    def pay(step):
        with spans.begin("bank"):
            pass
        raise KeyError("secret")

    saga = saga_of(pay, attempts=1)
    async with AsyncClient(member) as client, AsyncQueue(client, "orders") as queue:
        await queue.put("secret")
        await queue.work(begin_order, concurrency=1)
        await saga.resume(client)
        with pytest.raises(Undone):
            await saga.run(client, "1")
    assert "send orders > process orders > step trip.pay > bank" in spans.paths()
    assert [each.attributes["error.type"] for each in spans.ended if each.name == "step trip.pay"] == ["KeyError"]


@pytest.mark.medium
@pytest.mark.real("the imports of a new interpreter")
def test_a_program_without_tracing_loads_none_of_it(member):
    program = f"""
import sys, ostraka.client, ostraka.recipes
with ostraka.client.Client({member!r}) as client, ostraka.recipes.Queue(client, "q") as queue:
    queue.put("")
    assert "opentelemetry" not in sys.modules and not client.get_prefix("__q/").kvs
"""
    subprocess.run([sys.executable, "-c", program], check=True)


def remote_parent(flags):
    headers = {"traceparent": f"00-{7:032x}-{8:016x}-{flags}", "tracestate": "vendor=1", "baggage": "tenant=ann"}
    return propagate.extract(headers)


@pytest.mark.parametrize("flags", ["00", "01"])
def test_workers_continue_the_whole_context_and_begin_no_traces(member, spans, flags):
    def look(_):
        found = trace.get_current_span().get_span_context()
        seen.append((found.trace_id, found.trace_state.get("vendor"), baggage.get_baggage("tenant")))
        client.put("a")

    seen, saga = [], saga_of(look)
    spans.ended.clear()
    with Client(member) as client, Queue(client, "mails") as queue:
        token = context.attach(remote_parent(flags))
        queue.put("")
        saga.start(client, "1")
        context.detach(token)
        with queue.take() as item:
            look(item)
        saga.resume(client)
    assert seen == [(7, "1", "ann")] * 2 and baggage.get_all() == {}
    assert [each.name for each in spans.ended if each.context.trace_id != 7] == []
    assert bool(spans.ended) == (flags == "01")
