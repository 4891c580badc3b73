// Locks, semaphores and double barriers. `LOCKS` has the recipes' names of folders and their rule: see `key_layouts.py`.
/* global LOCKS */

const LOCK_PARTS = [...Object.keys(LOCKS.blockers), LOCKS.queue, LOCKS.slots, LOCKS.waiters].filter(Boolean);
const CONTENDER = /\/-?[0-9a-f]+$/; // The end of a key: a lease, the number of a slot, or a time in Go.

// A folder as the prefix of the whole lock, and the rest. The rest is empty for a plain lock. Only the keys show the kind
// of a lock, so a plain one whose name ends with /read, /write, /slots or /waiters appears as a part of that recipe.
function lockParts(folder) {
  const part = LOCK_PARTS.find((each) => folder.endsWith(`/${each}`)) ?? "";
  return [folder.slice(0, folder.length - part.length), part];
}

// The folders that decide if this leased key holds a lock.
function lockFolders(key, lease) {
  const [whole, part] = lockParts(folderOf(key));
  if (!(part ? CONTENDER.test(key) : isOwnKey(key, lease))) return [];
  const others = part === LOCKS.queue ? [LOCKS.slots] : LOCKS.blockers[part] ?? [];
  return [part, ...others].map((each) => whole + each);
}

const isOlder = (one, other) => BigInt(one.create_revision) < BigInt(other.create_revision);
const byAge = (one, other) => (isOlder(one, other) ? -1 : 1);

// The rows for the keys below a prefix. `keysIn` gives the contenders in one of its folders, the oldest first.
async function lockRows(whole, keysIn) {
  const name = whole.slice(0, -1);
  const contenders = Object.keys(LOCKS.blockers).flatMap(keysIn).sort(byAge);
  const holds = (pair) => !LOCKS.blockers[pair.part].some((part) => keysIn(part).length && isOlder(keysIn(part)[0], pair));
  const [slots, queue, arrived] = [LOCKS.slots, LOCKS.queue, LOCKS.waiters].map(keysIn);
  const ready = arrived.length && (await range(whole + LOCKS.ready, {}).catch(ifForbidden({}))).kvs?.[0];
  const blocked = arrived.filter((pair) => !ready || isOlder(ready, pair));
  return [
    contenders.length && { name, holders: contenders.filter(holds), waiting: contenders.filter((pair) => !holds(pair)) },
    slots.length && { name, kind: "semaphore", holders: slots, waiting: queue },
    // Nobody waits for a semaphore whose slots are all free, so this is a plain lock with such a name.
    !slots.length && queue.length && { name: whole + LOCKS.queue.slice(0, -1), holders: queue.slice(0, 1), waiting: queue.slice(1) },
    arrived.length && { name, kind: `barrier, ${arrived.length - blocked.length} inside`, holders: [], waiting: blocked },
  ].filter(Boolean);
}

function contender({ key, value, lease, part }, token) {
  const role = part === LOCKS.slots ? `slot ${fromBase64(key).split("/").at(-1)}, ` : LOCKS.blockers[part] && part && `${part.slice(0, -1)}, `;
  return element("div", {}, value && element("div", {}, shortened(readable(fromBase64(value)))),
    element("span", { class: "faint" }, role, "lease ", link(identifier({ ID: lease }), "key", fromBase64(key)), token));
}

async function locks() {
  const { folders, gap } = await leasedFolders(lockFolders);
  const isContender = (pair) => hasLease(pair) && CONTENDER.test(fromBase64(pair.key)) && !isInstance(pair);
  for (const [folder, pairs] of folders) folders.set(folder, pairs.filter(isContender).map((pair) => ({ ...pair, part: lockParts(folder)[1] })));
  const wholes = new Set([...folders.keys()].map((folder) => lockParts(folder)[0]));
  const keysIn = (whole) => (part) => (lockParts(whole + part)[0] === whole && folders.get(whole + part)) || [];
  const rows = await Promise.all([...wholes].map((whole) => lockRows(whole, keysIn(whole))));
  return [
    element("h2", {}, "Locks and elections"),
    table([
      ["Name", ({ name, kind }) => [shown(name), kind && element("div", { class: "faint" }, kind)]],
      ["Holder", ({ holders }) => holders.map((pair) => contender(pair, `, fencing token ${pair.create_revision}`))],
      ["Waiting", ({ waiting }) => waiting.map((pair) => contender(pair))],
    ], rows.flat(), "There are no locks.", "cards pairs"),
    gap,
  ];
}
