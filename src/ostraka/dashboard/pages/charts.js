// Charts of the samples: a line for each node, and a mark for each event.

const COLOURS = 9; // The classes c0 to c8.
const MAX_LEGEND = 9; // Nodes in a legend: those with the highest values.
const MIN_SPAN = 60; // Seconds.
const PLOT = { width: 1000, height: 110, top: 18 };
const CHARTS = [ // The title, the field of a sample, its format, and the lowest top of the axis.
  ["Requests", "requests", rate, 10],
  ["Mean latency", "latency", duration, 0.01],
  ["99th percentile of latency", "p99", duration, 0.01],
  ["Mean disk sync", "sync", duration, 0.02],
  ["Lag in log entries", "behind", (number) => String(Math.round(number)), 100],
  ["Data on disk", "size", bytes, 1e6],
  ["Delay of the event loop", "delay", duration, 0.02],
  ["CPU", "cpu", percent, 1],
  ["Memory", "memory", bytes, 1e8],
];
let chartSpan = 3600; // Seconds.

const colourOf = (name) => `c${overview.members.findIndex((each) => each.name === name) % COLOURS}`;

// A node that is cut off does not know what it misses. So its lag also counts what others had applied before.
function addLag(samples) {
  let newest = 0;
  for (const each of samples) {
    newest = Math.max(newest, each.applied);
    each.behind = Math.max(each.lag, each.applied && newest - each.applied);
  }
}

// The next number of the form 1, 2, 4 or 6 times a power of ten, whose half is round, too.
function roundUp(number) {
  const power = 10 ** Math.floor(Math.log10(number));
  return [1, 2, 4, 6, 10].map((each) => each * power).find((each) => each >= number);
}

// A chart. `step`: the usual seconds between two samples. A line has a gap where samples are missing.
function chart([title, field, format, least], series, marked, { from, to, step }) {
  const top = roundUp(Math.max(least, ...series.flatMap(([, samples]) => samples.map((each) => each[field] ?? 0))));
  const part = (time) => (time - from) / (to - from);
  const line = (samples) => samples.filter((each) => each[field] != null).map((each, place, all) => {
    const point = `${(PLOT.width * part(each.time)).toFixed(1)},${(PLOT.height * (1 - each[field] / top)).toFixed(1)}`;
    return place && each.time - all[place - 1].time < 1.8 * step ? `L${point}` : `M${point}m-2,0h4`;
  }).join("");
  const legend = element("div", { class: "legend" });
  const pointed = element("span", { class: "faint" });
  const showValues = (time) => {
    const values = series.map(([name, samples]) =>
      [name, samples.findLast((each) => each.time <= time + step / 2 && each.time > time - 2 * step)?.[field]]);
    if (values.length > MAX_LEGEND) values.sort((a, b) => (b[1] ?? 0) - (a[1] ?? 0));
    pointed.textContent = time === to ? "" : clock(time);
    legend.replaceChildren(...values.slice(0, MAX_LEGEND).map(([name, value]) =>
      element("span", { class: colourOf(name) }, `${shortName(name)} `, element("strong", {}, value == null ? "–" : format(value)))));
  };
  showValues(to);
  const point = (event) => {
    const { left, width } = event.currentTarget.getBoundingClientRect();
    showValues(from + (to - from) * (event.clientX - left) / width);
  };
  const base = PLOT.top + PLOT.height;
  const level = (share) => base - share * PLOT.height;
  return element("figure", { class: "chart" }, element("figcaption", {}, title, pointed),
    shape("svg", { height: base + 22, role: "img", "aria-label": title, onpointermove: point, onpointerleave: () => showValues(to) },
      [0, 0.5, 1].map((share) => shape("line", { x2: "100%", y1: level(share), y2: level(share) })),
      marked.map(([x, together]) => shape("g", { class: together.some((each) => each.warning) ? "mark warning" : "mark" },
        shape("title", {}, together.slice(-10).map((each) => `${clock(each.time)} ${each.text}`).join("\n")),
        shape("line", { x1: x, x2: x, y1: PLOT.top, y2: base }), shape("circle", { cx: x, cy: base + 5, r: 3 }))),
      shape("svg", { y: PLOT.top, height: PLOT.height, viewBox: [0, 0, PLOT.width, PLOT.height], preserveAspectRatio: "none" },
        series.map(([name, samples]) => shape("path", { class: colourOf(name), d: line(samples) }))),
      [0.5, 1].map((share) => shape("text", { y: level(share) - 4 }, format(share * top))),
      ["start", "middle", "end"].map((anchor, place) =>
        shape("text", { x: `${50 * place}%`, y: base + 21, "text-anchor": anchor }, clock(from + place * (to - from) / 2)))),
    legend);
}

function charts() {
  const known = monitored("monitoring/samples");
  const all = Object.values(known.data ?? {}).flat().sort((a, b) => a.time - b.time);
  const choice = (seconds, text) =>
    element("button", { "aria-pressed": String(seconds === chartSpan), onclick: () => { chartSpan = seconds; draw(true); } }, text);
  const title = heading("History", choice(300, "5 minutes"), choice(3600, "1 hour"));
  if (!all.length) return [title, missing(known)];
  addLag(all);
  const own = known.data[overview.members.find((each) => each.id === overview.member)?.name] ?? [];
  const step = own.length > 2 ? (own.at(-2).time - own[0].time) / (own.length - 2) : REFRESH_INTERVAL / 1000;
  const to = (own.at(-1) ?? all.at(-1)).time + step; // The wrong clock of another node must not move the axis.
  const from = Math.min(to - MIN_SPAN, Math.max(to - chartSpan, all[0].time));
  const isShown = ({ time }) => time >= from && time <= to;
  const series = Object.keys(known.data).sort().map((name) => [name, known.data[name].filter(isShown)]).filter(([, samples]) => samples.length);
  const marked = new Map(); // The events by their place on the axis.
  for (const each of (monitored("monitoring/events").data ?? []).filter(isShown)) {
    const x = `${Math.round(100 * (each.time - from) / (to - from))}%`;
    marked.set(x, [...marked.get(x) ?? [], each]);
  }
  return [title, element("div", { class: "charts" }, CHARTS.map((each) => chart(each, series, [...marked], { from, to, step })))];
}
