"""Three members and four data nodes in virtual time. The keyspace `orders` has two groups, which meet at "m"."""

from ostraka.database import commands as c
from ostraka.server.rpc.router import port_router
from ostraka.transport.http2.server import ServerConnection
from tests.node.small_cluster import Cluster

from .scripted import Caller, WaitingCalls

MEMBERS, HOLDERS, SPARE = (1, 2, 3), (4, 5, 6), 7
PUT, RANGE = "/etcdserverpb.KV/Put", "/etcdserverpb.KV/Range"


class Placed(Cluster):
    def __init__(self, groups=(HOLDERS, HOLDERS), **options):
        self.cuts = set()
        super().__init__(**options)
        for number in (*HOLDERS, SPARE):
            self.join(number)
        self.orders = self.do(c.CreatePlacedKeyspace("orders", (b"m",), len(groups[0]), groups)).keyspace
        self.wait(4)
        for key in (b"a", b"x"):
            self.put(4, key, b"100")
        self.wait(0.5)

    def start(self, number, *arguments, **options):
        node = super().start(number, *arguments, **options)
        send = node.host.network.send
        node.host.network.send = lambda to, *frame: None if (number, to) in self.cuts else send(to, *frame)
        node.server._tick()
        return node

    def cut(self, some, others):
        """Lose all frames between these nodes."""
        self.cuts |= {pair for one in some for other in others for pair in ((one, other), (other, one))}

    def result(self, begin):
        found = []
        begin(found.append)
        return self.until(lambda: found)[0]


class Port(Caller, WaitingCalls):
    """A client at the port of a keyspace, or without a name at the usual one."""

    def __init__(self, cluster, number, keyspace="orders"):
        super().__init__(cluster.nodes[number].server)
        self.cluster = cluster
        if keyspace:
            self.server = ServerConnection(port_router(self.member, self.router, keyspace), lambda: None, 0)

    def deliver(self):
        self.now = self.cluster.loop.time
        super().deliver()

    def until(self, condition, seconds=30):
        return self.cluster.until(lambda: self.deliver() or condition(), seconds)
