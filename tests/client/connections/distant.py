"""Scripted servers whose answers take time."""

import asyncio

from ostraka.api import etcd
from ostraka.client.lease import GRANT, KEEP_ALIVE, REVOKE
from tests.client.scripted import Server, each_message, found, header, put_done


class Distant(Server):
    """A server whose answers take `round_trip` seconds, and `work` more if they need the cluster."""

    def __init__(self, round_trip=0.0, work=0.0):
        super().__init__(put=self.later(put_done), range=self.later(found))
        self.round_trip, self.work, self.probe = round_trip, work, self.later(put_done)
        self.router.unary("/grpc.health.v1.Health/Check", self.later(put_done, works=False))
        lease = etcd.LeaseKeepAliveResponse(TTL=5).SerializeToString()
        self.router.stream(KEEP_ALIVE, each_message(self.later(lambda call, message: call.reply(lease))))
        for path in (GRANT, REVOKE):
            self.router.unary(path, lambda call, message: call.reply(lease))

    def later(self, handler, works=True):
        def answer(call, message):
            handler(call, message)
            for connection in self.connections:
                connection.flush()

        return lambda call, message: asyncio.get_running_loop().call_later(
            self.round_trip + works * self.work, answer, call, message
        )


class Watching(Distant):
    """It confirms watches, and sends an event to one that continues."""

    def __init__(self):
        super().__init__(work=0.002)
        self.watches = []
        self.router.stream("/etcdserverpb.Watch/Watch", lambda call: self.watches.append(call) or self)

    def on_message(self, message):
        responses = [etcd.WatchResponse(header=header(7), created=True)]
        if revision := etcd.WatchRequest.FromString(message).create_request.start_revision:
            responses.append(etcd.WatchResponse(header=header(9), events=[{"kv": {"mod_revision": revision}}]))
        for response in responses:
            self.watches[-1].send(response.SerializeToString())

    on_half_close = on_cancel = on_drained = lambda self: None
