// Leases, and the search for keys that have one.

const MAX_LEASES = 500; // Leases whose keys are listed.
const MAX_SCANNED = 10_000; // Keys that are searched for leases, if the user may not list those.

// All leases with their keys.
async function allLeases() {
  const { leases: found = [] } = await call("lease/leases");
  const each = await Promise.all(found.slice(0, MAX_LEASES).map(({ ID }) => call("lease/timetolive", { ID, keys: true })));
  return { count: found.length, leases: each.filter((lease) => lease.TTL && lease.TTL !== "-1") };
}

const identifier = (lease) => BigInt.asUintN(64, BigInt(lease.ID)).toString(16);
const isOwnKey = (name, lease) => [identifier(lease), BigInt(lease.ID).toString(16)].some((id) => name.endsWith(`/${id}`));
const folderOf = (name) => name.slice(0, name.lastIndexOf("/") + 1);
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

// The leases of the keys that the user may read. `gap`: a note if some are missing.
async function readableLeases() {
  const { ranges } = await post("level", { start: toBase64("\xff") }); // The entries are not needed.
  if (ranges[0]?.every((bound) => fromBase64(bound) === "\0")) {
    const { count, leases } = await allLeases();
    return { leases, gap: note(count) };
  }
  let pairs = []; // Only a user who may read all keys of all leases may list them.
  for (const [key, range_end] of ranges)
    if (pairs.length <= MAX_SCANNED)
      pairs = pairs.concat((await range(fromBase64(key), { range_end, keys_only: true, limit: MAX_SCANNED + 1 - pairs.length })).kvs ?? []);
  return {
    leases: pairs.filter(hasLease).map((pair) => ({ ID: pair.lease, keys: [pair.key] })),
    gap: pairs.length > MAX_SCANNED && element("p", { class: "faint" }, `Only your first ${MAX_SCANNED} keys were searched.`),
  };
}

const hasLease = (pair) => (pair.lease ?? "0") !== "0";

// The folders that `foldersFor` names for any leased key, each with its keys, the oldest first.
async function leasedFolders(foldersFor) {
  const { leases: found, gap } = await readableLeases();
  const names = found.flatMap((lease) => (lease.keys ?? []).map(fromBase64)
    .filter((name) => name.includes("/") && !QUEUE_FOLDER.test(name)).flatMap((name) => foldersFor(name, lease)));
  const folders = new Map();
  for (const name of [...new Set(names)].sort().slice(0, MAX_LEASES)) {
    const options = { range_end: toBase64(folderEnd(name)), sort_target: "CREATE", sort_order: "ASCEND", limit: MAX_LEASES };
    const { kvs = [] } = await range(name, options).catch(ifForbidden({}));
    folders.set(name, kvs.filter((pair) => folderOf(fromBase64(pair.key)) === name));
  }
  return { folders, gap };
}
