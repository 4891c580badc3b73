"""Right and wrong uses of messages and of queries' answers. mypy reports each comment that ignores no error."""

from typing import assert_type

from ostraka.api import etcd
from ostraka.database.commands import ListKeyspaces, ReadStatus
from ostraka.node.group import Group
from ostraka.server.rpc.member import Member
from ostraka.sharding.commands import ReadClock
from ostraka.sharding.steps import Work, ask


def messages(txn: etcd.TxnRequest) -> None:
    assert_type(txn.success[0].request_put.key, bytes)
    print(txn.success[0].request_put.kye)  # type: ignore[attr-defined]
    txn.success[0].HasField("put")  # type: ignore[arg-type]
    etcd.PutRequest(kye=b"")  # type: ignore[call-arg]
    etcd.PutRequest(key="")  # type: ignore[arg-type]
    etcd.PutReqest()  # type: ignore[attr-defined]


def answers(group: Group, member: Member) -> Work[None]:
    assert_type(group.query(ReadStatus()).revision, int)
    assert_type(member.read(ListKeyspaces())[0].name, str)
    assert_type((yield from ask(1, ReadClock())).timestamp, int)
    print(member.query(ReadStatus()).revision)  # type: ignore[union-attr]
    group.query(ReadStatus)  # type: ignore[arg-type]
