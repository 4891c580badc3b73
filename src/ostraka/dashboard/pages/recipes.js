// Queues, sagas and registries. They are plain keys, which the page recognizes by their form.
// See docs/reference/recipes.md.

const QUEUE_ITEM = /^([^]+)\/(?:\d{1,20}-[0-9a-f]{8}|\d{19})(?:\.\d+)?$/;
const QUEUE_FOLDER = /^__([^]+?)\/(?:delayed|taken|claims|failed|errors|workers|waiting|taking)\//;
const MAX_SEARCHED = 2000; // Folders and keys that the search for queues looks at.
const MAX_SEARCHES = 100; // Its requests.
const MAX_QUEUES = 50;
const SAGAS = "sagas/";
const SAGA_PAGE = 200; // Runs.
const SAGA_WAIT = "/wait for "; // See `WAIT`, `EVENT` and `NEVER` in saga_records.py.
const SAGA_EVENT = "/event ";
const SAGA_NEVER = 2 ** 63;

const folderEnd = (folder) => `${folder.slice(0, -1)}0`; // "0" follows the slash.

// The value of a key as a JSON object; an empty one for other values.
function fieldsOf(pair) {
  try {
    return Object(JSON.parse(decode(fromBase64(pair.value))));
  } catch {
    return {};
  }
}

// Any JSON value as a short text. `String` fails for some objects.
function fieldText(value) {
  try {
    return shortened(typeof value === "string" ? value : JSON.stringify(value) ?? "");
  } catch {
    return "(nested too deeply)";
  }
}

const isInstance = (pair) => typeof fieldsOf(pair).Addr === "string";

// Search the tree of keys for queues, level by level. `isComplete`: no folder was left out.
async function findQueues() {
  const names = new Set();
  const folders = [["__", ""], ["", ""]];
  let readableRanges;
  for (let calls = 0, seen = 0; folders.length && calls < MAX_SEARCHES && seen < MAX_SEARCHED && names.size < MAX_QUEUES; calls++) {
    const [prefix, start] = folders.shift();
    const { entries, next, ranges } = await post("level", { prefix: toBase64(prefix), start });
    if (!prefix) readableRanges = ranges;
    seen += entries.length;
    for (const entry of entries.map(fromBase64)) {
      const name = (entry.match(QUEUE_FOLDER) ?? entry.match(QUEUE_ITEM))?.[1];
      if (name) names.add(name);
      else if (entry.endsWith("/") && entry !== prefix && (prefix || !entry.startsWith("__"))) folders.push([entry, ""]);
    }
    const isInItems = next && QUEUE_ITEM.test(fromBase64(entries.at(-1)));
    if (next) folders.push([prefix, isInItems ? toBase64(`${prefix}:`) : next]); // ":" follows the digits.
  }
  return { names: [...names].sort(), isComplete: !folders.length, ranges: readableRanges };
}

async function queueState(name) {
  const first = (key, end) => range(key, { range_end: toBase64(end), limit: 1, keys_only: true }).catch(ifForbidden({ count: NaN }));
  const folders = ["delayed", "taken", "claims", "failed"].map((each) => `__${name}/${each}/`);
  const replies = await Promise.all([first(`${name}/0`, `${name}/:`), ...folders.map((each) => first(each, folderEnd(each)))]);
  const [ready, delayed, taken, claims, failed] = replies.map((each) => Number(each.count ?? 0));
  const oldest = parseInt(fromBase64(replies[0].kvs?.[0].key).slice(name.length + 1)) / 1e9;
  return { name, ready: ready - (claims || 0), delayed, taken: taken + claims, failed, oldest };
}

// The last error of the failed item with this key. Empty for other keys.
async function errorOfItem(key, space) {
  const [, queue, item] = key.match(/^(__[^]+)\/failed\/([^/]+)$/) ?? [];
  if (!queue) return "";
  const { kvs } = await range(`${queue}/errors/${item}`, {}, space).catch(ifForbidden({}));
  return readable(fromBase64(kvs?.[0].value));
}

async function queues(chosen) {
  const { names, isComplete, ranges } = chosen ? { names: [chosen], isComplete: true } : await findQueues();
  const items = (field) => (each) => (each[field] > 0
    ? link(each[field], "keys", field === "ready" ? `${each.name}/` : `__${each.name}/${field}/`) : Number.isNaN(each[field]) ? "?" : 0);
  return [
    heading("Queues"),
    table([
      ["Queue", (each) => shown(each.name)],
      ["Oldest item", (each) => each.oldest > 0 && `waits since ${day(each.oldest)}, ${clock(each.oldest)}`],
      ["Ready", items("ready"), true],
      ["Delayed", items("delayed"), true],
      ["Taken", items("taken"), true],
      ["Failed", items("failed"), true],
    ], await Promise.all(names.map(queueState)), "No queue with items or workers was found.", "cards"),
    !isComplete && element("p", { class: "faint" }, "There are too many keys to search them all, so queues may be missing."),
    ranges && permissionNote(ranges, ""),
    !isComplete && nameField("Open a queue", (text) => ["queues", encode(text)]),
  ];
}

// The name of the event that a run waits for, if there is one.
function awaitedEvent({ state, steps, tagged }) {
  if (state !== "running" || !Array.isArray(steps)) return undefined;
  const waits = steps.filter((step) => typeof step === "string" && step.startsWith(SAGA_WAIT));
  return waits.map((step) => step.slice(SAGA_WAIT.length)).find((name) => !tagged?.[SAGA_EVENT + name]);
}

// The status of a run, as `ostraka saga` shows it.
function sagaRun(pair) {
  const fields = fieldsOf(pair);
  const { state = "unreadable", following, results, error, failure, wake_at, is_waiting } = fields;
  const isSleeping = typeof wake_at === "number" && wake_at / 1e6 > Date.now();
  const until = isSleeping && wake_at < SAGA_NEVER ? ` until ${new Date(wake_at / 1e6).toLocaleString()}` : "";
  return {
    key: fromBase64(pair.key),
    state: isSleeping ? `sleeping${until}` : is_waiting ? "waiting" : fieldText(state),
    step: fieldText(state === "undoing" ? Object.keys(results ?? {}).at(-1) : following),
    event: fieldText(awaitedEvent(fields)),
    error: fieldText(error || failure || ""),
  };
}

async function sagas(start) {
  const { ranges } = await post("level", { prefix: toBase64(SAGAS) }); // The parts that the user may read.
  const pairs = [];
  for (const [key, range_end] of ranges)
    if (pairs.length <= SAGA_PAGE && start < fromBase64(range_end))
      pairs.push(...(await range([fromBase64(key), start].sort()[1], { range_end, limit: SAGA_PAGE + 1 })).kvs ?? []);
  return [
    heading("Sagas"),
    table([
      ["Run", (each) => link(shown(each.key.slice(SAGAS.length)), "key", each.key)],
      ["State", (each) => element("span", { class: each.error ? "doubt" : each.state === "done" && "good" }, each.state)],
      ["Next step", (each) => each.step],
      ["Waits for", (each) => each.event],
      ["Last error", (each) => each.error],
    ], pairs.slice(0, SAGA_PAGE).map(sagaRun), start || !mayReadAll(ranges, SAGAS) ? "No run was found." : "There are no runs of sagas.", "cards pairs"),
    permissionNote(ranges, SAGAS),
    pairs.length > SAGA_PAGE && element("p", {}, link("More", "sagas", fromBase64(pairs[SAGA_PAGE].key))),
  ];
}

async function registries(prefix) {
  const isWanted = (name, lease) => isOwnKey(name, lease) || /:\d+$/.test(name); // In Go, keys often end with the address.
  const { groups, gaps } = await leasedGroups(prefix, folderOf, isWanted);
  const instances = [...groups].flatMap(([folder, pairs]) => pairs.filter(isInstance).map((pair) => ({ ...fieldsOf(pair), service: folder.slice(0, -1), pair })));
  return [
    heading("Service registries"),
    nameField("Search by the beginning of a name", (text) => ["registries", encode(text)], decode(prefix) ?? ""),
    ...gaps,
    table([
      ["Service", (each) => shown(each.service)],
      ["Instance", (each) => link(shortened(each.Addr), "key", fromBase64(each.pair.key))],
      ["Metadata", (each) => each.Metadata != null && element("pre", {}, fieldText(each.Metadata))],
    ], instances, prefix || gaps.length ? "No instance was found." : "No instance is registered.", "cards pairs"),
  ];
}
