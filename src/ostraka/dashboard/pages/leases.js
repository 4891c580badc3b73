// Leases and locks.

const MAX_LEASES = 500; // Leases whose keys are listed.

// All leases with their keys.
async function allLeases() {
  const { leases: found = [] } = await call("lease/leases");
  const each = await Promise.all(found.slice(0, MAX_LEASES).map(({ ID }) => call("lease/timetolive", { ID, keys: true })));
  return { count: found.length, leases: each.filter((lease) => lease.TTL && lease.TTL !== "-1") };
}

const identifier = (lease) => BigInt.asUintN(64, BigInt(lease.ID)).toString(16);
const isOwnKey = (name, lease) => name.endsWith(`/${identifier(lease)}`);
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
  ];
}

// The folders of the leased keys that `isWanted` accepts, each with its keys, the oldest first.
async function leasedFolders(isWanted) {
  const { count, leases: found } = await allLeases();
  const names = found.flatMap((lease) => (lease.keys ?? []).map(fromBase64)
    .filter((name) => name.includes("/") && !QUEUE_FOLDER.test(name) && isWanted(name, lease)));
  const folderOf = (name) => name.slice(0, name.lastIndexOf("/"));
  const folders = [];
  for (const name of [...new Set(names.map(folderOf))].sort().slice(0, MAX_LEASES)) {
    const { kvs = [] } = await range(`${name}/`, { range_end: toBase64(`${name}0`), sort_target: "CREATE", sort_order: "ASCEND", limit: MAX_LEASES });
    folders.push([name, kvs.filter((pair) => folderOf(fromBase64(pair.key)) === name)]);
  }
  return { count, folders };
}

// A lock's key is its name, a slash and the lease of its owner. The lowest create revision holds the lock.
async function locks() {
  const { count, folders } = await leasedFolders(isOwnKey);
  const isOwner = (pair) => pair.lease && isOwnKey(fromBase64(pair.key), { ID: pair.lease }) && !isInstance(pair);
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
    ], folders.filter(([, owners]) => owners.some(isOwner)), "There are no locks.", "cards pairs"),
    note(count),
  ];
}
