// Leases, locks, sharded keyspaces and buckets.

const MAX_LEASES = 500; // Leases whose keys are listed.

// All leases with their keys.
async function allLeases() {
  const { leases: found = [] } = await call("lease/leases");
  const each = await Promise.all(found.slice(0, MAX_LEASES).map(({ ID }) => call("lease/timetolive", { ID, keys: true })));
  return { count: found.length, leases: each.filter((lease) => lease.TTL && lease.TTL !== "-1") };
}

const identifier = (lease) => BigInt.asUintN(64, BigInt(lease.ID)).toString(16);
const note = (count) => count > MAX_LEASES && element("p", { class: "faint" }, `The first ${MAX_LEASES} of ${count} leases.`);

async function leases() {
  const { count, leases: found } = await allLeases();
  return [
    element("h2", {}, "Leases"),
    table([
      ["Lease", identifier],
      ["Remaining", (each) => `${each.TTL} of ${each.grantedTTL} s`, true],
      ["Keys", (each) => (each.keys ?? []).map((name) => element("div", {}, link(shown(fromBase64(name)), "key", fromBase64(name))))],
    ], found, "There are no leases.", "cards pairs"),
    note(count),
  ].filter(Boolean);
}

// A lock's key is its name, a slash and the lease of its owner. The lowest create revision holds the lock.
async function locks() {
  const { count, leases: found } = await allLeases();
  const names = new Map();
  for (const lease of found) {
    for (const name of (lease.keys ?? []).map(fromBase64)) {
      const end = `/${identifier(lease)}`;
      if (name.endsWith(end)) names.set(name.slice(0, -end.length), []);
    }
  }
  for (const [name, owners] of names) {
    const request = { key: toBase64(`${name}/`), range_end: toBase64(`${name}0`), sort_target: "CREATE", sort_order: "ASCEND" };
    owners.push(...((await call("kv/range", request)).kvs ?? []));
  }
  const owner = (pair) => {
    const lease = element("span", { class: "faint" }, "lease ", link(shown(fromBase64(pair.key).split("/").at(-1)), "key", fromBase64(pair.key)));
    return element("div", {}, pair.value && element("div", {}, shown(fromBase64(pair.value))), lease);
  };
  return [
    element("h2", {}, "Locks and elections"),
    table([
      ["Name", ([name]) => shown(name)],
      ["Holder", ([, [first]]) => first && owner(first)],
      ["Fencing token", ([, [first]]) => first?.create_revision, true],
      ["Waiting", ([, [, ...rest]]) => rest.map(owner)],
    ], [...names].filter(([, owners]) => owners.length), "There are no locks.", "cards pairs"),
    note(count),
  ].filter(Boolean);
}

const keyRange = ({ key, range_end }) => `${shown(fromBase64(key)) || "first key"} … ${shown(fromBase64(range_end)) || "last key"}`;

// The transactions that hold locks. Normally they last for milliseconds.
function transactions(groups, member) {
  const found = new Map();
  for (const group of groups)
    for (const each of group.transactions ?? []) {
      const id = `${each.revision}/${each.member}/${each.number}`;
      found.set(id, { ...each, groups: [...(found.get(id)?.groups ?? []), group.id] });
    }
  return [element("p", { class: "faint" }, found.size ? "Transactions with locks, the oldest first" : "No transaction holds locks."),
    found.size > 0 && table([
      ["Reads at revision", (each) => each.revision, true],
      ["Coordinator", (each) => (Number(each.member ?? 0) ? member(each.member) : "a client's reservation")],
      ["Locks in groups", (each) => each.groups.join(", ")],
    ], [...found.values()].sort((a, b) => Number(BigInt(a.revision ?? 0) - BigInt(b.revision ?? 0))), "")].filter(Boolean);
}

async function keyspaces(_, overview) {
  const { keyspaces: found = [] } = await call("keyspaces/list");
  const names = new Map((overview?.members ?? []).map((each) => [each.id, each.name]));
  const member = (id) => names.get(BigInt(id).toString(16)) || BigInt(id).toString(16);
  const described = await Promise.all(found.map(({ name }) => call("keyspaces/describe", { name })));
  if (!found.length) return [element("h2", {}, "Sharded keyspaces"), element("p", { class: "faint" }, "There are none.")];
  return described.flatMap(({ keyspace, groups = [], ranges = [] }) => [
    element("h2", {}, keyspace.name),
    table([
      ["Group", (each) => each.id, true],
      ["Purpose", (each) => (each.ledger ? "decides the transactions, and holds keys" : "holds keys")],
      ["Leader", (each) => (each.leader ? member(each.leader) : element("span", { class: "bad" }, "none"))],
      ["Ranges", (each) => ranges.filter((range) => range.group === each.id).length, true],
    ], groups, ""),
    ...transactions(groups, member),
    element("details", { open: ranges.length < 20 }, element("summary", {}, `${ranges.length} key ranges`), table([
      ["Keys", keyRange],
      ["Group", (each) => (each.moving_to ? `${each.group}, moving to ${each.moving_to}` : each.group)],
    ], ranges, "")),
  ]);
}

async function buckets() {
  const { buckets: found = [], replica = {} } = await call("buckets/list");
  const state = [
    ["writes kept for members that can't be reached", replica.hints],
    ["deletions that not all owners have confirmed", replica.tombstones],
    ["siblings in a register at most", replica.siblings],
  ].filter(([, count]) => Number(count ?? 0));
  return [
    element("h2", {}, "Buckets"),
    table([
      ["Name", (each) => each.name],
      ["Type", (each) => each.type],
      ["Replicas", (each) => each.replicas, true],
      ["Read", (each) => each.read, true],
      ["Write", (each) => each.write, true],
      ["Durable write", (each) => each.durable_write, true],
    ], found, "There are none."),
    found.length > 0 && element("p", { class: "faint" }, state.length
      ? `This member: ${state.map(([what, count]) => `${count} ${what}`).join("; ")}.` : "This member has nothing to hand over."),
  ].filter(Boolean);
}
