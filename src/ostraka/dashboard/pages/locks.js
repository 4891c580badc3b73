// Locks, semaphores and double barriers. `LOCKS` has the recipes' names of folders and their rule: see `key_layouts.py`.
/* global LOCKS */

const LOCK_PARTS = [...Object.keys(LOCKS.blockers), LOCKS.queue, LOCKS.slots, LOCKS.waiters].filter(Boolean);
const MAX_WAITING = 100; // Waiting clients of a lock that are listed.
const CONTENDER = /\/-?[0-9a-f]+$/; // The end of a key: a lease, the number of a slot, or a time in Go.

// A folder as the prefix of the whole lock, and the rest. The rest is empty for a plain lock. Only the keys show the kind
// of a lock, so a plain one whose name ends with /read, /write, /slots or /waiters appears as a part of that recipe.
function lockParts(folder) {
  const part = LOCK_PARTS.find((each) => folder.endsWith(`/${each}`)) ?? "";
  return [folder.slice(0, folder.length - part.length), part];
}

// The prefix of the whole lock for which a leased key may contend, and whether the key proves that this is a lock.
const lockOf = (key) => CONTENDER.test(key) && lockParts(folderOf(key))[0];
const isLockKey = (key, lease) => lockParts(folderOf(key))[1] !== "" || isOwnKey(key, lease);

const isOlder = (one, other) => BigInt(one.create_revision) < BigInt(other.create_revision);
const byAge = (one, other) => (isOlder(one, other) ? -1 : 1);

// The rows for the keys below a prefix. `keysIn` gives the contenders in one of its folders, the oldest first.
async function lockRows(whole, keysIn) {
  const name = whole.slice(0, -1);
  const contenders = Object.keys(LOCKS.blockers).flatMap(keysIn).sort(byAge);
  const holds = (pair) => !LOCKS.blockers[pair.part].some((part) => keysIn(part).length && isOlder(keysIn(part)[0], pair));
  const [slots, queue, arrived] = [LOCKS.slots, LOCKS.queue, LOCKS.waiters].map(keysIn);
  const ready = arrived.length && (await range(whole + LOCKS.ready, {})).kvs?.[0];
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
  return element("div", {}, value && element("div", {}, shortened(shown(fromBase64(value)))),
    element("span", { class: "faint" }, role, "lease ", link(identifier({ ID: lease }), "key", fromBase64(key)), token));
}

// The URL has the beginning of the names.
async function locks(prefix) {
  const { groups, gaps, ranges } = await leasedGroups(prefix, lockOf, isLockKey);
  const rows = await Promise.all([...groups].map(([whole, pairs]) => {
    const contenders = pairs.filter((pair) => !isInstance(pair)).map((pair) => ({ ...pair, part: lockParts(folderOf(fromBase64(pair.key)))[1] }));
    if (!contenders.length) return [];
    if (!mayReadAll(ranges, whole))
      return [{ name: whole.slice(0, -1), kind: "Its holder is unknown, since you may not read all its keys.", holders: [], waiting: [] }];
    contenders.sort(byAge);
    const folders = new Map(["", ...LOCK_PARTS].map((part) => [part, contenders.filter((pair) => pair.part === part)]));
    return lockRows(whole, (part) => folders.get(part));
  }));
  return [
    element("h2", {}, "Locks and elections"),
    nameField("Search by the beginning of a name", (text) => ["locks", encode(text)], decode(prefix) ?? ""),
    ...gaps,
    table([
      ["Name", ({ name, kind }) => [shown(name), kind && element("div", { class: "faint" }, kind)]],
      ["Holder", ({ holders }) => holders.map((pair) => contender(pair, `, fencing token ${pair.create_revision}`))],
      ["Waiting", ({ waiting }) => [waiting.slice(0, MAX_WAITING).map((pair) => contender(pair)),
        waiting.length > MAX_WAITING && `and ${waiting.length - MAX_WAITING} more`]],
    ], rows.flat(), prefix || gaps.length ? "No lock was found." : "There are no locks.", "cards pairs"),
  ];
}
