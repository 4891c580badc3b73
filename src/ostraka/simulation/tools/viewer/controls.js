// Mouse, touch and keyboard, and the URL of each view.
const onDiagram = overlay;
onDiagram.addEventListener("wheel", event => {
  event.preventDefault();
  const span = view.to - view.from;
  if (event.shiftKey || Math.abs(event.deltaX) > Math.abs(event.deltaY)) { const by = (event.deltaX || event.deltaY) / size.w * span; look(view.from + by, view.to + by); }
  else zoom(Math.exp(Math.max(-60, Math.min(60, event.deltaY)) * .006), timeAt(event.offsetX));
}, { passive: false });
const fingers = new Map();
let moved = 0, dragsMap = false;
function moveMap(px) { const middle = (px - left()) / (size.w - left()) * end, span = view.to - view.from; look(middle - span / 2, middle + span / 2); }
onDiagram.addEventListener("pointerdown", event => {
  onDiagram.setPointerCapture(event.pointerId); fingers.set(event.pointerId, event.offsetX); moved = 0;
  dragsMap = event.offsetY > size.h - MAP;
  if (dragsMap) moveMap(event.offsetX);
});
onDiagram.addEventListener("pointermove", event => {
  if (!fingers.has(event.pointerId)) return hover(event);
  const before = [...fingers.values()], span = view.to - view.from;
  moved += Math.abs(event.offsetX - fingers.get(event.pointerId));
  if (dragsMap) moveMap(event.offsetX);
  else if (fingers.size === 1 && moved > 3) { const by = (fingers.get(event.pointerId) - event.offsetX) / (size.w - left()) * span; look(view.from + by, view.to + by); }
  fingers.set(event.pointerId, event.offsetX);
  if (fingers.size === 2 && !dragsMap) { const [a, b] = before, [c, d] = [...fingers.values()]; zoom(Math.max(10, Math.abs(a - b)) / Math.max(10, Math.abs(c - d)), timeAt((c + d) / 2)); }
});
onDiagram.addEventListener("pointerup", event => {  // A click chooses the event under the mouse, or else the moment.
  fingers.delete(event.pointerId);
  if (moved > 3 || dragsMap) return;
  stop();
  const found = hit(event);
  if (found && !found.says) return moveTo(found.call ? found.call.i : found.i);
  const at = Math.max(0, Math.min(end, timeAt(event.offsetX)));
  moveTo(Math.max(0, lowerBound(events, at + 1, e => e.at) - 1), at);
});
onDiagram.addEventListener("pointercancel", event => fingers.delete(event.pointerId));
onDiagram.addEventListener("pointerleave", () => { tip.style.display = "none"; });
function hit({ offsetX: px, offsetY: py }) {
  let best = null, least = 6;
  for (const each of targets) {
    let far;
    if (each.call || each.says) far = px >= each.left && px <= each.right && Math.abs(py - each.y) < each.r ? 0 : 99;
    else if (each.r) far = Math.hypot(px - each.x, py - each.y) - each.r;
    else {
      const dx = each.x2 - each.x1, dy = each.y2 - each.y1, along = Math.max(0, Math.min(1, ((px - each.x1) * dx + (py - each.y1) * dy) / (dx * dx + dy * dy || 1)));
      far = Math.hypot(px - each.x1 - along * dx, py - each.y1 - along * dy) + 1;
    }
    if (far < least) { best = each; least = far; }
  }
  return best;
}
function hover(event) {
  const found = event.offsetY < size.h - MAP && event.offsetX > left() && hit(event);
  tip.style.display = found ? "block" : "none";
  if (!found) return;
  const call = found.call, after = (from, to) => `  after ${((to - from) / 1e6).toFixed(3)} ms`;
  const more = call ? `${call.how || "no answer"}${after(call.from, call.to)}${call.effect === undefined ? "" : `\ntook effect at ${seconds(call.effect)} s ${call.place}`}`
    : found.j ? describe(events[found.j]) + after(events[found.i].at, events[found.j].at) : "";
  const i = call ? call.i : found.i;
  tip.textContent = found.says || `${seconds(events[i].at)} s  ${describe(events[i])}${more && "\n" + more}`;
  tip.style.left = Math.max(4, Math.min(event.offsetX + 14, size.w - tip.offsetWidth - 6)) + "px";
  tip.style.top = (event.offsetY + 18 + tip.offsetHeight > size.h ? Math.max(0, event.offsetY - tip.offsetHeight - 10) : event.offsetY + 18) + "px";
}

// The URL has the event and the time of the playhead, the visible part of the run, the panel and the filter.
let urlDue = 0;
function keepUrl() {
  if (!urlDue) urlDue = setTimeout(() => {
    urlDue = 0;
    const state = new URLSearchParams({ event: chosen, at: seconds(clock, 9), from: seconds(view.from, 9), to: seconds(view.to, 9), panel: document.body.dataset.panel });
    if ($("filter").value) state.set("filter", $("filter").value);
    if ($("key").getAttribute("aria-pressed") === "true") state.set("key", "1");
    history.replaceState(null, "", `#${state}`);
    moveParent();
  }, 250);
}
function readUrl() {  // Returns false if the URL has no view.
  const part = location.hash.match(/^#([\d.]+)-([\d.]+)$/);  // A part of the run in seconds, such as page.html#1.2-1.4.
  if (part) { look(part[1] * 1e9, part[2] * 1e9); moveTo(Math.max(0, lowerBound(events, part[1] * 1e9, e => e.at) - 1), part[1] * 1e9); return true; }
  const state = new URLSearchParams(location.hash.slice(1)), number = name => Number(state.get(name)) || 0;
  if (!state.has("event")) return false;
  $("filter").value = state.get("filter") || "";
  $("key").setAttribute("aria-pressed", String(state.has("key")));
  showPanel(state.get("panel") === "events" ? "events" : "logs");
  if (number("to") > number("from")) look(number("from") * 1e9, number("to") * 1e9);
  const i = Math.max(0, Math.min(events.length - 1, Math.floor(number("event")))), at = number("at") * 1e9;
  filter();
  moveTo(i, Math.max(events[i].at, Math.min(at, events[i + 1]?.at ?? end)));
  return true;
}
function showPanel(name) {  // Narrow pages show one panel below the diagram: the logs, or the events.
  document.body.dataset.panel = name;
  for (const each of ["logs", "events"]) $(`show-${each}`).setAttribute("aria-pressed", String(each === name));
  shownLogs = ""; showLogs(); showList(true); keepUrl();
}

// The buttons.
$("title").textContent = lessons.length ? "All events of the lab" : run.seed < 0 ? "Recorded cluster" : `Seed ${run.seed}`;
$("how").textContent = `${run.nodes.length} ${run.nodes.length === 1 ? "node" : "nodes"} · ${run.engine} ·${lessons.length ? "" : ` ${run.workload} ·`} ${seconds(end, 2)} ${run.seed < 0 ? "" : "virtual "}seconds · ${events.length.toLocaleString("en")} events`;
$("how").title = run.misfortunes.join("\n");
const toggle = button => button.setAttribute("aria-pressed", String(button.getAttribute("aria-pressed") !== "true"));
const ACTIONS = {
  back: () => step(-1), next: () => step(1), play, violation: goToViolation, whole: lookAtAll, in: () => zoom(.5), out: () => zoom(2),
  key: () => { toggle($("key")); filter(); }, older: () => moveLogs(-5), newer: () => moveLogs(5),
  "lesson-back": () => teach(-1), "lesson-next": () => teach(1), "show-logs": () => showPanel("logs"), "show-events": () => showPanel("events"),
};
for (const [id, act] of Object.entries(ACTIONS)) $(id).onclick = act;
$("filter").oninput = filter;
$("events").addEventListener("scroll", () => showList(false));
for (const [kind, count] of [...kinds].sort((a, b) => b[1] - a[1])) {
  const button = element("button", "", `${kind} ${count}`);
  button.setAttribute("aria-pressed", "true");
  button.onclick = () => { if (!hiddenKinds.delete(kind)) hiddenKinds.add(kind); toggle(button); filter(); };
  $("kinds").append(button);
}
document.addEventListener("keydown", event => {
  if (event.target === $("filter")) { if (event.key === "Escape") { $("filter").value = ""; filter(); onDiagram.focus(); } return; }
  if (event.ctrlKey || event.metaKey || event.altKey || event.target.tagName === "SELECT") return;
  if (event.key === " " && event.target.closest("button, summary, a")) return;
  const span = view.to - view.from;
  const act = {
    " ": play, ArrowRight: event.shiftKey ? () => look(view.from + span / 4, view.to + span / 4) : () => step(1),
    ArrowLeft: event.shiftKey ? () => look(view.from - span / 4, view.to - span / 4) : () => step(-1),
    ArrowDown: () => step(1), ArrowUp: () => step(-1), Home: () => moveTo(0), End: () => moveTo(events.length - 1),
    "+": () => zoom(.5), "=": () => zoom(.5), "-": () => zoom(2), 0: lookAtAll, "/": () => $("filter").focus(),
    v: goToViolation, k: ACTIONS.key, n: () => teach(1), p: () => teach(-1), l: () => showPanel("logs"), e: () => showPanel("events"),
  }[event.key];
  if (act) { event.preventDefault(); act(); }
});
new ResizeObserver(() => { draw(); shownLogs = ""; showLogs(); showList(true); }).observe($("diagram"));
matchMedia("(prefers-color-scheme: dark)").addEventListener("change", draw);
addEventListener("hashchange", readUrl);

// The first view: the one in the URL, the first step of a lesson, the violation, or the whole run.
showRule(); showOrigin();
$("lesson").hidden = !lessons.length;
$("violation").hidden = !violated;
size = { w: picture.clientWidth, h: picture.clientHeight };
if (!readUrl()) { if (lessons.length) { moveTo(lessons[0].i); teach(0); } else if (violated) goToViolation(); else { lookAtAll(); moveTo(0); } }
