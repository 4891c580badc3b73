"""The keyspace `orders` on data nodes. Its two groups meet at "m", and have the keys "a" and "x"."""

from tests.virtual.inside import InspectedCluster

MEMBERS, HOLDERS, SPARE = (1, 2, 3), (4, 5, 6), 7
PUT, RANGE = "/etcdserverpb.KV/Put", "/etcdserverpb.KV/Range"


class Placed(InspectedCluster):
    """To save time, it has only the first member and the nodes of the groups, unless the test asks for more."""

    has_keyspace_ports = True

    def __init__(self, groups=(HOLDERS, HOLDERS), consensus="raft", *flags, spares=(), members=1, **options):
        super().__init__(consensus, *flags, members=members, **options)
        if data_nodes := {*groups[0], *groups[1], *spares} - {*MEMBERS}:
            self.join(*sorted(data_nodes))
        self.orders = self.place_keyspace(groups, (b"m",))
        for key in (b"a", b"x"):
            self.put(groups[0][0], key, b"100")
        self.wait(0.5)
