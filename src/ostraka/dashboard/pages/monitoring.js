// The data that the page follows in the background, and the time line of events. No view waits for this data.

const REFRESH_INTERVAL = 5000; // Milliseconds: the time between two samples.
const MAX_SHOWN_EVENTS = 300;
const monitoring = new Map(); // For each method: { data, error, dueAt, askedAt }.

// The last answer of a method. If it is old, a new one is requested, and the page is drawn again when it has changed.
function monitored(method) {
  if (overview?.has_users && !isLoggedIn()) return { error: "Log in to see this." };
  if (!monitoring.has(method)) monitoring.set(method, { dueAt: 0 });
  const known = monitoring.get(method);
  if (performance.now() >= known.dueAt) {
    known.dueAt = Infinity;
    known.askedAt = Date.now();
    call(method).then((reply) => ({ json: reply.json ?? JSON.stringify(reply) })).catch((error) => ({ error: error.message })).then(({ json, error }) => {
      known.dueAt = performance.now() + REFRESH_INTERVAL;
      if (json === known.json && error === known.error) return;
      Object.assign(known, { json, error, data: json && JSON.parse(json) });
      showMonitored();
    });
  }
  return known;
}

// The time of the oldest request that has no answer yet.
const oldestRequest = () => Math.min(...[...monitoring.values()].map((each) => (each.dueAt === Infinity && each.askedAt) || Infinity));

const missing = ({ error }) => element("p", { class: "faint" }, error ?? "Loading…");
const clock = (time) => new Date(1000 * time).toTimeString().slice(0, 8);
const day = (time) => new Date(1000 * time).toDateString();

// The last events, the newest first.
function timeLine(found, limit) {
  if (!found.length) return element("p", { class: "faint" }, "There are no events.");
  return element("ol", { class: "scroll events" }, found.slice(-limit).reverse().map((each, place, all) => [
    day(each.time) !== day(all[place - 1]?.time ?? Date.now() / 1000) && element("li", { class: "day" }, day(each.time)),
    element("li", { class: each.warning && "warning" },
      element("time", {}, clock(each.time)), link(each.kind, "events", each.kind), element("span", {}, each.text),
      element("small", { class: "faint" }, each.nodes.length > 3 ? counted(each.nodes.length, "node") : [...each.nodes].sort().join(", "))),
  ]));
}

function eventsView(kind) {
  const known = monitored("monitoring/events");
  const title = heading("Events", `${Intl.DateTimeFormat().resolvedOptions().timeZone} time`);
  if (!known.data) return [title, missing(known)];
  const kinds = ["", ...new Set(known.data.map((each) => each.kind))].sort();
  const found = known.data.filter((each) => !kind || each.kind === kind);
  return [
    title,
    element("p", { class: "choices" }, kinds.map((each) => (each === kind ? element("strong", {}, each || "all") : link(each || "all", "events", each)))),
    timeLine(found, MAX_SHOWN_EVENTS),
    found.length > MAX_SHOWN_EVENTS && element("p", { class: "faint" }, withCode("`ostraka events --limit 0` also lists the older ones.")),
  ];
}
