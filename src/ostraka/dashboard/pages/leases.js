// Leases, and the search for keys that have one.

const MAX_LEASES = 500; // Leases whose keys are listed.
const MAX_GROUPS = 500; // Locks or services whose keys are read.
const MAX_GROUP_KEYS = 500; // Keys below a lock or service up to which they are read at once.
const TXN_READS = 100; // Keys that one request reads. By default, a transaction may have 128 operations.

const identifier = (lease) => BigInt.asUintN(64, BigInt(lease.ID)).toString(16);
const folderOf = (name) => name.slice(0, name.lastIndexOf("/") + 1);
const hasLease = (pair) => (pair.lease ?? "0") !== "0";

// True if a key ends with its lease, which is given in hexadecimal. Clients write a negative one with or without its sign.
const isOwnKey = (name, lease) => name.endsWith(`/${lease}`) || (lease[0] === "-" && name.endsWith(`/${identifier({ ID: -BigInt(`0x${lease.slice(1)}`) })}`));

async function leases() {
  const { leases: all = [] } = await call("lease/leases");
  const first = await Promise.all(all.slice(0, MAX_LEASES).map(({ ID }) => call("lease/timetolive", { ID, keys: true })));
  const isComplete = all.length <= MAX_LEASES;
  return [
    element("h2", {}, "Leases"),
    table([
      ["Lease", identifier],
      ["Remaining", (each) => `${each.TTL ?? 0} of ${each.grantedTTL} s`, true],
      ["Keys", (each) => (each.keys ?? []).map((name) => element("div", {}, link(shown(fromBase64(name)), "key", fromBase64(name))))],
    ], first.filter((lease) => lease.TTL !== "-1"), isComplete ? "There are no leases." : "These leases have just ended.", "cards pairs"),
    !isComplete && element("p", { class: "faint" }, `The first ${MAX_LEASES} of ${all.length} leases.`),
  ];
}

// The pairs below a folder, at one revision: a busy lock has other keys than the search has just found. If there are too
// many, or the user may not read them all, the result has only the pairs of `keys`.
async function pairsBelow(folder, keys, ranges) {
  const reply = mayReadAll(ranges, folder) && await range(folder, { range_end: toBase64(folderEnd(folder)), limit: MAX_GROUP_KEYS });
  if (reply && !reply.more) return reply.kvs ?? [];
  const pairs = [];
  for (let first = 0; first < keys.length; first += TXN_READS) {
    const success = keys.slice(first, first + TXN_READS).map((key) => ({ request_range: { key: toBase64(key), serializable: !hasLeader() } }));
    const { responses } = await call("kv/txn", { success });
    pairs.push(...responses.flatMap((each) => each.response_range.kvs ?? []));
  }
  return pairs;
}

// Search all leased keys. `groupOf` gives the lock or service to which a key may belong, or nothing. A group is read if one of
// its keys has the prefix, and `isWanted`. Returns the pairs of each group, and `gaps`: notes on all that was left out.
async function leasedGroups(prefix, groupOf, isWanted) {
  const members = new Map();
  const wanted = new Set();
  let reply;
  do {
    reply = await post("leased", { after: reply?.keys.at(-1) });
    for (const [lease, encoded] of reply.keys) {
      const key = fromBase64(encoded);
      const group = !QUEUE_FOLDER.test(key) && groupOf(key);
      if (!group) continue;
      if (!members.has(group)) members.set(group, new Set());
      members.get(group).add(key);
      if (key.startsWith(prefix) && isWanted(key, lease)) wanted.add(group);
    }
  } while (reply.more);
  const names = [...wanted].sort().slice(0, MAX_GROUPS);
  const groups = new Map(await Promise.all(names.map(async (name) => {
    const pairs = await pairsBelow(name, [...members.get(name)], reply.ranges);
    return [name, pairs.filter((pair) => hasLease(pair) && groupOf(fromBase64(pair.key)) === name)];
  })));
  const gaps = [
    wanted.size > MAX_GROUPS && element("p", { class: "faint" }, `Only the first ${MAX_GROUPS} of ${wanted.size} names were read. Search for the others.`),
    permissionNote(reply.ranges, prefix),
  ];
  return { groups, gaps: gaps.filter(Boolean), ranges: reply.ranges };
}
