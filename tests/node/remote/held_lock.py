"""The command with which a transaction locks a key."""

from ostraka.sharding.commands import Prepare, TxnId, Write
from ostraka.sharding.steps import Propose

from .spread import MIDDLE

TXN = TxnId(1, 9, 9, 9)
LOCK = Propose(MIDDLE, Prepare(TXN, 1, (), (Write(b"k", b"locked", 0),)))
