"""Clients that watch real processes, each in its own thread."""

from __future__ import annotations

import queue
import random
import threading
import time
from collections.abc import Sequence
from typing import Any

import grpc

from ostraka.api import etcd
from ostraka.api.services import METHODS
from ostraka.checkers.watch import Event, Pair, Request, Response, Watch
from ostraka.harness.cluster import MemberProcess

WATCH = "/etcdserverpb.Watch/Watch"
EVERYTHING = Request(b"", b"\0", 1, prev_kv=True)


def pair_of(pair: Any) -> Pair:
    return Pair(pair.key, pair.value, pair.create_revision, pair.mod_revision, pair.version, pair.lease)


def event_of(event: Any) -> Event:
    put = event.type == 0
    previous = pair_of(event.prev_kv) if event.HasField("prev_kv") else None
    return Event(event.kv.mod_revision, event.kv.key, pair_of(event.kv) if put else None, previous)


def response_of(found: Any) -> Response:
    events = tuple(map(event_of, found.events))
    return Response(
        found.header.revision, events, found.created, found.canceled, found.compact_revision, found.fragment
    )


def creation(request: Request) -> Any:
    kinds = etcd.WatchCreateRequest
    create = kinds(
        key=request.key,
        range_end=request.range_end,
        start_revision=request.start,
        filters=[] if request.puts else [kinds.NOPUT],
        prev_kv=request.prev_kv,
        progress_notify=True,
    )
    return etcd.WatchRequest(create_request=create)


class Watcher:
    """Watches one range in its own thread. When its stream breaks, it continues at another node."""

    def __init__(self, nodes: Sequence[MemberProcess], request: Request) -> None:
        self.request = request
        self.records: list[Watch] = []
        self.reached = request.start - 1  # The last revision that it has received.
        self.breaks = 0
        self._nodes = nodes
        self._asked: queue.SimpleQueue[Any] = queue.SimpleQueue()
        self._over = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def stop(self) -> None:
        self._over.set()
        self.ask_for_progress()  # The thread ends with the next response, so this must come after `_over` is set.
        self._asked.put(None)
        self._thread.join(30)
        assert not self._thread.is_alive()

    def ask_for_progress(self) -> None:
        self._asked.put(etcd.WatchRequest(progress_request=etcd.WatchProgressRequest()))

    def _run(self) -> None:
        while not self._over.is_set():
            node = random.choice(self._nodes)
            try:
                with grpc.insecure_channel(node.endpoint) as channel:
                    self._listen(channel, node)
            except grpc.RpcError as error:
                assert error.code() in (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.CANCELLED), error
                self.breaks += 1
                time.sleep(0.05)

    def _listen(self, channel: grpc.Channel, node: MemberProcess) -> None:
        method = METHODS[WATCH]
        asked = self._asked = queue.SimpleQueue()
        asked.put(creation(self._continued()))
        self.records.append(Watch(self._continued(), [], f"{len(self.records)} at {node.name}"))
        call = channel.stream_stream(WATCH, method.request.SerializeToString, method.response.FromString)
        for found in call(iter(asked.get, None), metadata=[("hasleader", "true")]):
            response = response_of(found)
            if response.created and not self.records[-1].responses:
                self.records[-1].responses.append(response)
                continue
            self.records[-1].responses.append(response)
            self.reached = max(self.reached, response.revision)
            if self._over.is_set():
                return

    def _continued(self) -> Request:
        request = self.request
        return Request(
            request.key, request.range_end, self.reached + 1, request.puts, request.deletions, request.prev_kv
        )


class Listening:
    """One stream to one node, read in its own thread until it ends."""

    def __init__(self, channel: grpc.Channel, *metadata: tuple[str, str]) -> None:
        self.heard: list[Any] = []
        self.error: Any = None
        self._asked: queue.SimpleQueue[Any] = queue.SimpleQueue()
        self._asked.put(creation(Request(b"k")))
        method = METHODS[WATCH]
        call = channel.stream_stream(WATCH, method.request.SerializeToString, method.response.FromString)
        self._call = call(iter(self._asked.get, None), metadata=metadata)
        threading.Thread(target=self._listen, daemon=True).start()

    def _listen(self) -> None:
        try:
            for found in self._call:
                self.heard.append(found)
        except grpc.RpcError as error:
            self.error = error
        self._asked.put(None)

    def stop(self) -> None:
        self._call.cancel()
