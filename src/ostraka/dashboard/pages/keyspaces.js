// Sharded keyspaces: their ranges with size and load, their groups, and their open transactions.

const DESCRIBE_TIMEOUT = "3S"; // Without a quorum, the view appears after this time.
const MAX_RANGES = 100; // Ranges of a keyspace that are listed: the busiest ones.
const SIZE_SAMPLE = 8; // The size of a range is estimated from this many keys.
const MIN_SIZE_AGE = 10_000; // Milliseconds before a range is measured again.

const firstKey = (key) => shown(fromBase64(key)) || "first key";
const keyRange = ({ key, range_end }) => `${firstKey(key)} … ${shown(fromBase64(range_end)) || "last key"}`;
const operations = (load) => (load ? load.reads + load.writes : 0);
const loadsOf = (keyspace) => (monitored("monitoring/loads").data ?? []).filter((each) => each.keyspace === keyspace);
const totalLoad = (keyspace) => loadsOf(keyspace).reduce((sum, each) => sum + operations(each), 0);

const sizes = new Map(); // For each range: { keys, size, time, dueAt }.
let isMeasuring = false;
const sizeId = ({ id }, { key, range_end }) => `${id} ${key} ${range_end}`;

// Count the keys of these ranges, one after the other. Repeating this takes at most 1 % of the time.
async function measure(ranges) {
  if (isMeasuring) return;
  isMeasuring = true;
  const due = ranges.filter((each) => performance.now() >= (sizes.get(sizeId(...each))?.dueAt ?? 0));
  for (const [keyspace, each] of due) {
    if (route().name !== "keyspaces") break;
    const began = performance.now();
    const reply = await range(fromBase64(each.key) || "\0", { range_end: each.range_end ?? toBase64("\0"), limit: SIZE_SAMPLE }, keyspace.name).catch(() => null);
    const keys = reply && Number(reply.count ?? 0);
    const mean = (reply?.kvs ?? []).reduce((sum, pair, _, all) => sum + (fromBase64(pair.key) + fromBase64(pair.value)).length / all.length, 0);
    const pause = reply ? 100 * ranges.length * (performance.now() - began) : 0;
    sizes.set(sizeId(keyspace, each), { keys, size: keys * mean, time: Date.now() / 1000, dueAt: began + Math.max(MIN_SIZE_AGE, pause) });
  }
  isMeasuring = false;
  if (due.length) showMonitored();
}

// The busiest ranges in the order of their keys, each with its number and load.
function busiest({ keyspace, ranges = [] }) {
  const loads = new Map(loadsOf(keyspace.name).map((each) => [each.key, each]));
  return ranges.map((each, place) => ({ ...each, number: place + 1, load: loads.get(each.key ?? "") }))
    .sort((a, b) => operations(b.load) - operations(a.load)).slice(0, MAX_RANGES).sort((a, b) => a.number - b.number);
}

function rangeTable(keyspace, ranges) {
  const total = totalLoad(keyspace.name);
  const share = (load) => Math.round(total && 100 * operations(load) / total);
  const size = (each) => sizes.get(sizeId(keyspace, each));
  return table([
    ["Range", (each) => [element("span", { class: "faint" }, `${each.number} `), keyRange(each)]],
    ["Share of the load", ({ load }) => element("div", { class: load?.is_hot ? "bar troubled" : "bar" },
      shape("svg", {}, shape("rect", { width: `${share(load)}%`, height: "100%" })), element("span", {}, `${share(load)} %`, load?.is_hot && " hot"))],
    ["Reads", ({ load }) => rate(load?.reads ?? 0), true],
    ["Writes", ({ load }) => rate(load?.writes ?? 0), true],
    ["Keys", (each) => size(each)?.keys != null && [size(each).keys, element("div", { class: "faint" }, `at ${clock(size(each).time)}`)], true],
    ["Size", (each) => size(each)?.keys != null && `≈ ${bytes(size(each).size)}`, true],
    ["Group", (each) => (each.moving_to ? `${each.group} → ${each.moving_to}` : each.group), true],
  ], ranges, "", "cards ranges");
}

// The placed groups of a keyspace. They are known without a quorum.
const placedGroups = (keyspace) => (monitored("nodes/list").data?.groups ?? []).filter((each) => each.keyspace === keyspace);

// The nodes with the replicas of these groups. Those that don't answer, join or leave are marked.
function replicasOf(groups) {
  const has = (field, { id }) => groups.some((each) => each[field]?.includes(id));
  const nodes = monitored("nodes/list").data.nodes.filter((each) => has("nodes", each));
  return nodes.map((node, place) => {
    const isDown = ["dead", "silent"].includes(node.state);
    const mark = isDown ? node.state : has("joining", node) ? "joins" : has("leaving", node) && "leaves";
    return [place > 0 && ", ", element("span", { class: isDown && "down", title: name(node) }, shortName(name(node)), mark && ` (${mark})`)];
  });
}

function groupTable(keyspace, described, ranges, member) {
  const placed = placedGroups(keyspace.name);
  const replicas = (group) => (group ? [replicasOf([group]), group.reason && element("div", { class: "faint" }, group.reason)]
    : monitored("nodes/list").data && "all members");
  return table([
    ["Group", (each) => [each.id, each.ledger && element("span", { class: "faint" }, " · ledger")]],
    ["Leader", (each) => (each.leader ? member(each.leader) : element("span", { class: "doubt" }, "unknown"))],
    ["Replicas", ({ id }) => replicas(placed.find((each) => each.id === id))],
    ["Ranges", (each) => described && ranges.filter((range) => range.group === each.id).length, true],
  ], described ?? placed, "");
}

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
    ], [...found.values()].sort((a, b) => Number(BigInt(a.revision ?? 0) - BigInt(b.revision ?? 0))), "")];
}

async function keyspaces(_, overview) {
  const { keyspaces: found = [], error } = await post("../v3/keyspaces/list", {}, "", { "grpc-metadata-ostraka-consistency": "eventual" })
    .catch(ifForbidden({ error: true }));
  if (error) return [heading("Sharded keyspaces", "Only the role root may list them."), nameField("Open a keyspace", (text) => [within("keys", text)])];
  if (!found.length) return [heading("Sharded keyspaces"), element("p", { class: "faint" }, "There are none.")];
  const names = new Map((overview?.members ?? []).map((each) => [each.id, shortName(each.name)]));
  const member = (id) => names.get(BigInt(id).toString(16)) || BigInt(id).toString(16);
  const described = await Promise.all(found.map((keyspace) =>
    post("../v3/keyspaces/describe", { name: keyspace.name }, "", { "grpc-timeout": DESCRIBE_TIMEOUT }).catch((error) => ({ keyspace, error }))));
  measure(described.flatMap((each) => busiest(each).map((range) => [each.keyspace, range])));
  return described.flatMap(({ keyspace, groups = [], ranges = [], error }) => [
    heading(keyspace.name, link("Browse its keys", within("keys", keyspace.name), ""), " or ",
      link("its collections", within("collections", keyspace.name))),
    ...error ? [element("p", { class: "bad" }, `Its ranges are unknown now: ${error.message}`), groupTable(keyspace, null, [], member)] : [
      rangeTable(keyspace, busiest({ keyspace, ranges })),
      ranges.length > MAX_RANGES && element("p", { class: "faint" }, `The ${MAX_RANGES} busiest of ${ranges.length} ranges.`),
      groupTable(keyspace, groups, ranges, member),
      ...transactions(groups, member),
    ],
  ]);
}
