// Keys as a tree, and one key with its value and history. `space` is the name of a sharded keyspace, or empty.

const MAX_COUNTED = 20; // Ranges of a user's permissions whose keys are counted.
const PAGE_MARK = "→"; // In the URL of a further page, between the prefix and the first entry. No byte is this character.
const MAX_HISTORY = 50; // Revisions of a key that are listed.

// Read keys. Without a leader, the member answers with its own data, which may be old.
function range(key, options, space = "") {
  return call("kv/range", { key: toBase64(key), serializable: !hasLeader(), ...options }, space);
}

// True if one of the user's ranges has all keys with this prefix.
const mayReadAll = (ranges, prefix) => ranges.map((bounds) => bounds.map(fromBase64))
  .some(([start, end]) => start <= (prefix || "\0") && (end === "\0" || (end > prefix && !end.startsWith(prefix))));
const permissionNote = (ranges, prefix) => !mayReadAll(ranges, prefix) && element("p", { class: "faint" }, "Only the keys that you may read were searched.");

function path(name, space) {
  const parts = name.match(/\/?[^/]*\/|[^]+/g) ?? [];
  return element("h2", {}, link(space ? `Keys of ${space}` : "All keys", within("keys", space), ""), parts.map((part, number) => [
    element("span", { class: "faint" }, " › "), link(shown(part), within(part.endsWith("/") ? "keys" : "key", space), parts.slice(0, number + 1).join(""))]));
}

let number; // The element with the number of keys. It stays when the same folder is drawn again.
let countedAt = ""; // The time of that number, for the page.
let countAt = 0; // The keys are not counted again before this time.

// The entries below a prefix that the user may read. The URL has the prefix, and the first entry if it is not the first page.
async function keys(place, _, again, space) {
  if (!again) {
    number = element("p", { class: "faint" }, "…");
    countedAt = "";
  }
  const [prefix, start = ""] = place.split(PAGE_MARK);
  const { entries, next, ranges } = await post("level", { prefix: toBase64(prefix), start: toBase64(start) }, space);
  const rows = entries.map(fromBase64).map((name) => {
    const isFolder = name.length > prefix.length && name.endsWith("/");
    const row = link("", within(isFolder ? "keys" : "key", space), name);
    const remark = isFolder ? "folder" : name === prefix && "the key with the name of this folder";
    row.append(element("span", {}, shown(name.slice(prefix.length) || name)), element("span", { class: "faint" }, remark));
    return row;
  });
  if (!again || performance.now() >= countAt) {
    showCount(number, prefix, ranges, space); // The entries don't wait until a million keys are counted.
  } else {
    if (!number.children.length) number.append(element("span", {}, countedAt));
    markOutdated();
  }
  return [
    path(prefix, space),
    number,
    rowsLink(entries.map(fromBase64), space),
    nameField("Open or create a key", (text) => [within("key", space), encode(text)], /[\r\n]/.test(prefix) ? "" : decode(prefix) ?? ""),
    element("div", { class: "scroll tree" }, rows, next && link("More", within("keys", space), prefix + PAGE_MARK + fromBase64(next))),
  ];
}

async function showCount(place, prefix, ranges, space) {
  const began = performance.now();
  countAt = Infinity;
  try {
    place.textContent = await count(prefix, ranges, space);
    countedAt = ` at ${clock(Date.now() / 1000)}`;
    countAt = performance.now() + pauseAfter("count", began);
  } catch (error) {
    place.textContent = error.message;
    countedAt = "";
    countAt = 0;
    markOutdated();
  }
}

// The number of keys in these ranges, as a text.
async function count(prefix, ranges, space) {
  if (!ranges.length) return "There are no keys that you may read.";
  const replies = ranges.slice(0, MAX_COUNTED).map(([key, range_end]) => range(fromBase64(key), { range_end, count_only: true }, space));
  const sum = (await Promise.all(replies)).reduce((total, each) => total + Number(each.count ?? 0), 0);
  return `${ranges.length > MAX_COUNTED ? "at least " : ""}${counted(sum, "key")}${mayReadAll(ranges, prefix) ? "" : " that you may read"}`;
}

// The versions of a key, the newest first, as far as the history goes.
async function versions(name, space) {
  const found = [];
  let options = {};
  while (found.length < MAX_HISTORY) {
    let reply;
    try {
      reply = await range(name, options, space);
    } catch (error) {
      if (/compacted/.test(error.message)) return { found, compacted: true };
      throw error;
    }
    const pair = reply.kvs?.[0];
    if (!pair) return { found };
    found.push(pair);
    if (pair.version === "1") return { found };
    options = { revision: String(BigInt(pair.mod_revision) - 1n) };
  }
  return { found, hasMore: true };
}

// The value before a version, and the value after it.
const neighbours = (found, place) => [found[place + 1], found[place]].map((each) => fromBase64(each?.value));

// Two lists of revisions, which open the difference between the chosen ones.
function comparison(name, space, revisions, from, to) {
  const choice = (label, chosen) => element("select", { "aria-label": label, onchange: () => {
    location.hash = address([within("difference", space), `${name}/${older.value}/${newer.value}`]);
  } }, revisions.map((each) => element("option", { value: each, selected: each === chosen }, each)));
  const [older, newer] = [choice("Older revision", from), choice("Newer revision", to)];
  return element("p", { class: "row" }, "Compare revision ", older, " with ", newer);
}

// The pair that a key had at a revision. Otherwise `gap` says why there is none.
async function pairAt(name, revision, known, space) {
  // After a compaction, the oldest version remains, but can't be read at its own revision.
  let pair = known.find((each) => each.mod_revision === revision);
  try {
    pair ??= (await range(name, { revision }, space)).kvs?.[0];
  } catch (error) {
    if (!/compacted/.test(error.message)) throw error;
    return { gap: `Revision ${revision} is compacted, so its value is unknown.` };
  }
  return pair ?? { gap: `The key did not exist at revision ${revision}.` };
}

// The difference between any two revisions of a key. The URL has the name of the key and both revisions.
async function compared(place, _, __, space) {
  const [, name, from, to] = place.match(/^([^]*)\/(\d+)\/(\d+)$/) ?? [];
  if (name === undefined) throw new Error("This URL names no revisions.");
  const { found } = await versions(name, space);
  const pairs = await Promise.all([from, to].map((revision) => pairAt(name, revision, found, space)));
  const [before, now] = pairs.map(({ value }) => fromBase64(value));
  const alone = ({ gap, value }, place) => element("section", {}, gap ?? valueWithKind(fromBase64(value), `, revision ${[from, to][place]}`));
  const revisions = [...new Set([...found.map((each) => each.mod_revision), from, to])].sort((a, b) => Number(BigInt(b) - BigInt(a)));
  return [
    path(name, space),
    comparison(name, space, revisions, from, to),
    ...pairs.some((pair) => pair.gap) ? pairs.map(alone)
      : [before === now ? element("p", { class: "faint" }, "Both revisions have the same value.") : element("section", {}, difference(before, now))],
  ];
}

// The form that changes or deletes a key, but only while it has the version `pair`. Without `pair`, it creates the key.
function editing(name, pair, space) {
  const value = fromBase64(pair?.value);
  const revision = pair?.mod_revision ?? "0";
  const editor = element("textarea", { "aria-label": "New value" }, decode(value));
  const isEditable = encode(editor.value) === value; // An editor changes the ends of lines, and has no binary data.
  const failure = element("p", { class: "bad", role: "alert" });
  const key = toBase64(name);
  async function commit(operation) {
    buttons.disabled = true;
    try {
      const compare = [{ key, target: "MOD", result: "EQUAL", mod_revision: revision }];
      const { succeeded } = await call("kv/txn", { compare, success: [operation] }, space);
      if (succeeded) return draw();
      failure.textContent = "Nothing was done, because the key has changed meanwhile. Copy your text, and refresh the view.";
    } catch (error) {
      failure.textContent = `${error.isNotExecuted ? "Nothing was done" : "The change may have been made"}. ${sentence(error.message)}`;
    }
    buttons.disabled = false;
  }
  const keepsLease = pair && { ignore_lease: true }; // Otherwise the key would remain when its owner is gone.
  const save = () => commit({ request_put: { key, value: toBase64(encode(editor.value)), ...keepsLease } });
  const remove = () => confirm(`Delete ${shown(name)}?`) && commit({ request_delete_range: { key } });
  const buttons = element("fieldset", {},
    isEditable && element("button", { onclick: save }, "Save"), " ", pair && element("button", { onclick: remove }, "Delete"));
  // Without the attribute, `draw` would keep an equal form that compares an older revision.
  return element("details", { open: !pair, "data-revision": revision }, element("summary", {}, pair ? "Change" : "Create"),
    isEditable ? editor : element("p", { class: "faint" }, withCode("An editor would alter this value's binary data or line ends: use `ostraka put`.")),
    buttons, failure);
}

async function key(name, _, __, space) {
  const { found, compacted, hasMore } = await versions(name, space);
  const [newest] = found;
  const isAllowed = await mayChange(name, space);
  const itemError = newest && await errorOfItem(name, space);
  return [
    path(name, space),
    newest
      ? element("section", {}, valueWithKind(fromBase64(newest.value), `, revision ${newest.mod_revision}`,
          newest.lease && newest.lease !== "0" ? [", with the lease ", link(BigInt(newest.lease).toString(16), "leases")] : ""))
      : element("p", { class: "faint" }, "This key does not exist."),
    rowsLink([name], space),
    itemError && element("section", {}, element("p", { class: "faint" }, "The last error of this item"), element("pre", { class: "bad" }, itemError)),
    isAllowed ? editing(name, newest, space) : element("p", { class: "faint" }, "You have no permission to change this key."),
    newest ? element("h2", {}, "History") : null,
    found.length > 1 ? comparison(name, space, found.map((each) => each.mod_revision), found[1].mod_revision, newest.mod_revision) : null,
    newest ? table([
      ["Revision", (each) => each.mod_revision, true],
      ["Version", (each) => each.version, true],
      ["Change", (each) => (each.version === "1" || each === found.at(-1)
        ? valueWithKind(fromBase64(each.value)) : difference(...neighbours(found, found.indexOf(each))))],
    ], found, "") : null,
    compacted ? element("p", { class: "faint" }, "Older versions are compacted.") : null,
    hasMore && element("p", { class: "faint" }, withCode(`These are the newest ${MAX_HISTORY} versions. \`ostraka get --rev\` reads older ones.`)),
  ];
}
