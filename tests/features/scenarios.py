"""A short scenario for each feature, with valid requests for all its methods and commands.

The docstring of a scenario is the title of its row in docs/reference/features.md. `at` is a `Place`.
"""

from __future__ import annotations

import json
import time

import msgspec
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from ostraka.database import commands
from ostraka.harness.cluster import free_ports
from ostraka.model.ids import DEFAULT_GROUP
from ostraka.model.requests import Request, to_sign
from ostraka.model.signing import domain
from ostraka.transport.keys import NodeKey


def _unused_url():
    return f"http://127.0.0.1:{free_ports(1)[0]}"


# Features of a keyspace.


def keys(at):
    """[keys](../start/coming_from.md#compatibility-with-etcd)"""
    at.call("KV/Put", key=at.key, value=b"first")
    at.call("KV/Range", "first", key=at.key)
    at.call("KV/RangeStream", "first", key=at.key)
    at.call("KV/DeleteRange", "deleted: 1", key=at.key)
    at.run(f"put {at.name} second")
    at.run(f"ls {at.name}", at.name)
    at.run(f"export {at.name}", "second")
    at.run(f"rows --prefix {at.name}")
    at.run(f"del {at.name}", "1")
    at.run("import", stdin=json.dumps({"key": at.name, "value": "third"}))
    at.run(f"get {at.name}", "third")


def local_reads(at):
    """[serializable reads](../use/reads.md)"""
    at.call("KV/Range", "revision", key=at.key, serializable=True)
    at.run(f"get {at.name} --serializable")


def transactions(at):
    """[transactions](../use/transactions.md), [sagas](../use/sagas.md)"""
    at.call("KV/Txn", "succeeded", success=[{"request_put": {"key": key}} for key in (b"a", at.key)])
    at.run("txn", "SUCCESS", stdin=json.dumps({"success": [{"request_put": {"key": "a"}}]}))
    client, request = at.call("Sessions/Register", "client").client, at.key.ljust(16)
    held = at.call("Transactions/Reserve", "reservation", request=request, writes=[at.key])
    if at.keyspace == "default":
        at.metadata |= {"ostraka-client": str(client), "ostraka-request": "1", "ostraka-acked": "0"}
    writes, revision = [{"key": at.key, "value": b"committed"}], held.header.revision
    at.call("Transactions/Commit", request=request, revision=revision, reservation=held.reservation, writes=writes)
    at.call("Transactions/Run", "committed", range={"key": at.key})
    at.run("saga")


def watches(at):
    """watches"""
    revision = at.prepare("KV/Put", key=at.key, value=b"seen").header.revision
    at.call("Watch/Watch", "created: true$", create_request={"key": at.key})
    at.run(f"watch {at.name} --rev={revision or 1} --count=1", "seen")


def history(at):
    """[undo](../operate/undo.md), compaction"""
    first, second = [at.prepare("KV/Put", key=at.key, value=value).header.revision for value in (b"old", b"new")]
    at.call("History/Find", time=time.time_ns() - 10**9)
    at.call("History/Hold", id=at.number)
    at.call("History/Hold", id=at.number, ends=True)
    at.run(f"undo {at.name} --rev={first or 1} --yes")
    at.call("KV/Compact", revision=first)
    at.run(f"compaction {second}", "compacted")


def leases(at):
    """leases"""
    lease = at.call("Lease/LeaseGrant", "TTL: 600", TTL=600).ID
    at.call("Lease/LeaseKeepAlive", "TTL: 600", ID=lease)
    at.call("Lease/LeaseTimeToLive", "grantedTTL: 600", ID=lease)
    at.call("Lease/LeaseLeases", str(lease))
    at.call("Lease/LeaseRevoke", ID=lease)
    named = f"abc{at.number}"
    at.run(f"lease grant 600 --id={named}")
    at.run(f"lease keep-alive --once {named}", "600")
    at.run(f"lease timetolive {named}", "600")
    at.run("lease list", named)
    at.run(f"lease revoke {named}")


def locks(at):
    """[locks and elections](../use/recipes.md)"""
    lease = at.prepare("Lease/LeaseGrant", TTL=600).ID
    at.call("Lock/Unlock", key=at.call("Lock/Lock", at.name, name=at.key, lease=lease).key)
    leader = at.call("Election/Campaign", at.name, name=at.key, lease=lease).leader
    at.call("Election/Proclaim", leader=leader, value=b"proclaimed")
    at.call("Election/Leader", "proclaimed", name=at.key)
    at.call("Election/Observe", "proclaimed", name=at.key)
    at.call("Election/Resign", leader=leader)
    at.run(f"lock {at.name}", at.name, is_endless=True)
    at.run(f"elect {at.name}e value", at.name, is_endless=True)


def hashes(at):
    """hashes"""
    at.call("Maintenance/Hash", "hash")
    at.call("Maintenance/HashKV", "hash")


def snapshots(at):
    """[backup of one keyspace](../operate/backup.md)"""
    at.run(f"snapshot save {at.file}" + " --keyspace=default" * (at.keyspace == "default"))
    at.works["Maintenance/Snapshot"] = at.works["snapshot save"]  # A second call would start another process.


def permissions(at):
    """[roles of users with passwords](../operate/users.md)"""
    at.call("Auth/RoleAdd", name=at.name)
    at.call("Auth/RoleGrantPermission", name=at.name, perm={"key": b"granted"})
    at.call("Auth/RoleGet", "granted", role=at.name)
    at.call("Auth/RoleRevokePermission", role=at.name, key=b"granted")
    at.call("Auth/RoleList", at.name)
    at.call("Auth/RoleDelete", role=at.name)
    at.run(f"role add {at.name}")
    at.run(f"role grant-permission {at.name} READ granted")
    at.run(f"role get {at.name}", "granted")
    at.run(f"role revoke-permission {at.name} granted")
    at.run("role list", at.name)
    at.run(f"role delete {at.name}")


def signed_replies(at):
    """[signed replies](../internals/protocols/pbft.md)"""
    key, request = NodeKey(Ed25519PrivateKey.generate()), Request(commands.encode(commands.RegisterSession(at.number)))
    signed = domain(at.prepare("Maintenance/Status").header.cluster_id, DEFAULT_GROUP) + to_sign(request)
    request = msgspec.structs.replace(request, signature=key.public + key.sign(signed))
    at.call("Signed/Execute", "signature", request=msgspec.msgpack.encode(request))
    at.call("Signed/Members")
    at.call("Signed/Watch", "signature", create_request={"key": at.key})


# Features of the cluster.


def monitoring(at):
    """status, [findings](findings.md), [events](../operate/monitoring.md#events)"""
    at.call("Maintenance/Status", "leader")
    at.call("Health/Check", ": SERVING")
    at.call("Health/Watch", ": SERVING")
    at.call("Nodes/List", "n1")
    for name in ("Nodes", "Events", "Samples", "Loads", "Callers"):
        at.call(f"Monitoring/{name}")
    for service in ("", "/grpc.reflection.v1alpha."):
        at.call(f"{service}ServerReflection/ServerReflectionInfo", "KV", list_services="*")
    at.run("status")
    at.run("doctor")
    at.run("events", "info")
    at.run("nodes", "n1")
    at.run("top")


def caps(at):
    """[caps on callers](overload.md#rate-limit-a-client)"""
    at.call("Monitoring/Cap", "192.0.2.1", kind="address", name="192.0.2.1", percent=50)
    at.run("cap address 192.0.2.1 off")


def maintenance(at):
    """[alarms and defragmentation](../operate/disks.md), [downgrades](../operate/upgrades.md)"""
    at.call("Maintenance/Alarm")
    at.call("Maintenance/Defragment")
    for command in ("alarm list", "alarm disarm", "defrag"):
        at.run(command)
    at.call("Maintenance/Downgrade", version="3.5", refusal="all members run the newest version")


def users(at):
    """[users with passwords](../operate/users.md)"""
    at.call("Auth/UserAdd", name="root", password="old")
    at.call("Auth/UserChangePassword", name="root", password="new")
    at.call("Auth/UserGrantRole", user="root", role="root")
    at.call("Auth/UserGet", "root", name="root")
    at.call("Auth/UserList", "root")
    at.call("Auth/AuthEnable")
    at.metadata["token"] = at.call("Auth/Authenticate", "token", name="root", password="new").token
    at.call("Auth/AuthStatus", "enabled")
    at.call("Auth/AuthDisable")
    del at.metadata["token"]
    at.call("Auth/UserRevokeRole", name="root", role="root")
    at.call("Auth/UserDelete", name="root")
    at.run("user add root:old")
    at.run("user passwd root --interactive=false", stdin="new\n")
    at.run("user grant-role root root")
    at.run("user get root", "root")
    at.run("user list", "root")
    at.run("auth enable")
    at.run("auth status --user=root:new", "true")
    at.run("auth disable --user=root:new")
    at.run("user revoke-role root root")
    at.run("user delete root")


def users_with_keys(at):
    """[users with keys, and their roles](signing.md#users)"""
    name, add = at.name, f"user add {at.name} --public-key={at.site.new_key(at.name)}"
    if not at.site.signs:
        at.run(add)
        return
    role = f"role add {name}", f"role grant-permission {name} readwrite {name}", f"user grant-role {name} {name}"
    for command in (add, *role, "auth enable"):
        at.run_with_consent(command)
    at.run(f"put {name} value" + at.signed_by(name))
    at.run("put other value" + at.signed_by(name), refusal="permission denied")
    at.run(f"role get {name}" + at.signed_by("n1"), name)
    for command in ("auth disable", f"role delete {name}", f"user delete {name}"):
        at.run_with_consent(command)


def backups(at):
    """[backup of the cluster](../operate/backup.md)"""
    at.run(f"backup save {at.file}")
    at.run(f"backup restore {at.file}", refusal="new cluster")
    at.run("backup start-empty", refusal="waits for no restore")
    at.run("backup acknowledge", refusal="no automatic restore")


def mirrors(at):
    """[being a mirror](../operate/mirror.md)"""
    for command in ("follow", "switch"):
        at.run(f"mirror {command} --from={at.site.other}", refusal="needs a new cluster|not created as a mirror")
    at.call("Mirror/Status")
    at.call("Mirror/Step", copier=1, number=1, refusal="the step has no action")
    at.run("mirror status", "is no mirror")
    for command in ("finish", "failover --source-is-down"):
        at.run(f"mirror {command}", refusal="is no mirror|not created as a mirror")
    at.run("mirror unfence --mirror-is-separate", "is no mirror")


def leadership(at):
    # It has no row, since only the leader serves it.
    at.call("Maintenance/MoveLeader", targetID=at.prepare("Maintenance/Status").leader)
    at.run(f"move-leader {at.leader.name}")


def members(at):
    """[changes of members](../operate/members.md)"""
    if at.site.signs:
        at.metadata["ostraka-key"] = at.site.new_key(f"{at.name}m")
    added = at.call("Cluster/MemberAdd", peerURLs=[_unused_url()], isLearner=True, seconded=True).member.ID
    moved, url = added, _unused_url()
    if at.site.signs:  # Each member speaks only for itself.
        [moved] = [each.ID for each in at.prepare("Cluster/MemberList").members if each.name == at.node.name]
        url = at.node.peer_url
    at.call("Cluster/MemberUpdate", ID=moved, peerURLs=[url])
    at.call("Cluster/MemberList", "n1", linearizable=True)
    at.call("Cluster/MemberPromote", ID=added, refusal="in sync with leader")
    at.run(f"member update {moved:x} --peer-urls={url}")
    at.run(f"member promote {added:x}", refusal="in sync with leader")
    at.run(f"member remove {added:x}", seconded=True)
    url, key = _unused_url(), f"--key={at.site.new_key(at.name)}" if at.site.signs else ""
    at.run(f"member add {at.name} --learner --peer-urls={url} {key}", seconded=True)
    at.run("member list", "n1")
    at.run("members", "n1")
    for each in at.prepare("Cluster/MemberList", linearizable=True).members:
        if url in each.peerURLs:
            at.call("Cluster/MemberRemove", ID=each.ID, seconded=True)


def replacement(at):
    """replacing a member and its key in one change"""
    url, old, new = _unused_url(), at.site.new_key(f"{at.name}old"), at.site.new_key(at.name)
    at.site.do(f"member add {at.name} --learner --peer-urls={url}" + (f" --key={old}" if at.site.signs else ""))

    def listed():
        members = at.prepare("Cluster/MemberList", linearizable=True).members
        return next(f"{each.ID:x}" for each in members if url in each.peerURLs)

    at.run(f"member replace {listed()} --name={at.name} --peer-urls={url} --key={new}", seconded=True)
    at.site.do(f"member remove {listed()}")
    signed = at.signed_by("n1") if at.site.signs else ""
    at.run(f"consent list{signed}")
    at.run(f"consent withdraw 1f{signed}", refusal="no such consent")


def data_nodes(at):
    """[data nodes](data-nodes.md)"""
    joining = {"name": at.name, "peer_urls": [_unused_url()], "disk": at.number, "version": commands.COMMAND_VERSION}
    at.call("Joining/Join", client_urls=[_unused_url()], **joining)
    at.call("Nodes/Drain", node=at.name)
    at.run(f"node drain {at.name} --no-wait")
    at.run(f"node update {at.name} --peer-urls={_unused_url()}")
    at.run(f"node remove {at.name}")
    at.call("Nodes/Remove", "removed", node=at.name)
    joining |= {"name": f"{at.name}-1", "peer_urls": [_unused_url()]}
    at.call("Joining/Join", client_urls=[_unused_url()], **joining)
    at.run(f"node trim {at.name}=1", "is removed")


def keyspaces(at):
    """[management of sharded keyspaces](../use/keyspaces.md)"""
    name = at.name
    at.call("Keyspaces/Create", name, name=name, sharded=True)
    at.call("Keyspaces/List", name)
    at.call("Keyspaces/SetReplicas", name=name, replicas=3)
    at.call("Keyspaces/SetLeaderZones", name=name)
    at.call("Keyspaces/Configure", name=name, setting="leader_zones", value="[]")
    at.call("Keyspaces/Raise", name=name, revision=1000)
    at.call("Keyspaces/Split", name=name, key=b"k")
    group = max([0, *(each.id for each in at.call("Keyspaces/Describe", '"k"', name=name).groups)])
    at.call("Keyspaces/Merge", name=name, key=b"k")
    at.call("Keyspaces/Move", name=name, key=b"", group=group)
    at.call("Keyspaces/Delete", name=name)
    at.run(f"keyspace create {name} --sharded")
    at.run("keyspace list", name)
    at.run(f"keyspace update {name} --replicas=3")
    at.run(f"keyspace restore {name} {at.site.backup}")
    at.run(f"keyspace split {name} edge")
    at.run(f"keyspace status {name}", "edge")
    at.run(f"keyspace merge {name} edge")
    at.run(f"keyspace move {name} '' {group + 2}")
    at.run(f"keyspace delete {name} --yes")


def buckets(at):
    """[management of buckets](../use/buckets.md)"""
    at.call("Buckets/Create", name=at.name)
    at.call("Buckets/List", at.name)
    at.call("Buckets/ChangeRing", member=at.prepare("Maintenance/Status").leader, domain=at.name)
    at.call("Buckets/Update", name=at.name)
    at.run(f"bucket save {at.name} {at.file}")
    at.call("Buckets/Delete", name=at.name)
    at.run(f"bucket create {at.name} --type=map")
    at.run(f"bucket restore {at.name} {at.site.bucket_backup}")
    at.run(f"bucket update {at.name} --no-strict")
    at.run("bucket list", at.name)
    at.run("bucket ring")
    at.run(f"bucket delete {at.name} --yes")


def bucket_values(at):
    """[values in buckets](../use/buckets.md)"""
    where = f"cart {at.name}"
    at.run(f"bucket add {where} kept gone --field=items:set")
    at.run(f"bucket remove {where} gone --field=items:set")
    at.run(f"bucket assign {where} ann --field=owner:register")
    at.run(f"bucket enable {where} --field=paid:flag")
    at.run(f"bucket disable {where} --field=paid:flag")
    at.run(f"bucket get {where}", "kept")
    at.run("bucket scan cart", at.name)
    context = at.call("Buckets/Get", "kept", bucket="cart", key=at.key).context
    at.call("Buckets/Scan", bucket="cart")
    at.call("Buckets/Change", bucket="cart", key=at.key, operation={"delete": True}, context=context)
    at.run(f"bucket del {where}")


OF_A_KEYSPACE = (
    *(keys, local_reads, transactions, watches, history, leases, locks),
    *(hashes, snapshots, permissions, signed_replies, mirrors),
)
OF_THE_CLUSTER = (
    *(monitoring, caps, maintenance, users, users_with_keys, backups, leadership),
    *(keyspaces, buckets, bucket_values, members, replacement, data_nodes),
)
