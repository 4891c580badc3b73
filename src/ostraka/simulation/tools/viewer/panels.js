// The panels around the diagram: the violated rule, the steps of a lesson, the chosen event, and the list of events.
const ROW = 20;  // Height of a row in the list of events, in pixels.
const hiddenKinds = new Set();
let words = [], texts = null, shown = events.map((_, i) => i);
const MINOR = new Set(["sent", "arrived", "called", "answered", "effect", "givenup", "decided"]);
// A log change is a key event if it changes a vote, or removes an entry.
function isKey(e, i) {
  if (e.event !== "log") return !MINOR.has(e.event) && !(e.event === "lost" && e.why !== "chosen by the user");
  const states = nodes.get(e.node).states, before = states[lowerBound(states, i, each => each.i) - 1];
  return Boolean(before) && ((e.vote || "") !== before.vote || e.last < before.last);
}
const matches = i => words.every(word => texts[i].includes(word));
const isVisible = frame => !hiddenKinds.has(frame.kind) && (!words.length || matches(frame.i) || matches(frame.j));
const isCallVisible = call => !words.length || matches(call.i);
function filter() {
  words = $("filter").value.toLowerCase().split(/\s+/).filter(Boolean);
  if (words.length && !texts) texts = events.map(e => describe(e).toLowerCase());
  const key = $("key").getAttribute("aria-pressed") === "true";
  shown = [];
  events.forEach((e, i) => { if (!hiddenKinds.has(e.message) && (!words.length || matches(i)) && (!key || isKey(e, i))) shown.push(i); });
  showList(true); draw(); keepUrl();
}

// The list of events. It contains only the visible rows.
function showList(follow) {
  const panel = $("events"), rows = $("rows"), tall = panel.clientHeight;
  if (!tall) return;
  if (follow) {
    const top = Math.min(lowerBound(shown, chosen), shown.length - 1) * ROW;
    if (top < panel.scrollTop || top > panel.scrollTop + tall - 2 * ROW) panel.scrollTop = top - tall / 2;
  }
  const from = Math.max(0, Math.floor(panel.scrollTop / ROW) - 5), to = Math.min(shown.length, from + Math.ceil(tall / ROW) + 10);
  rows.style.height = shown.length * ROW + "px";
  rows.replaceChildren(...shown.slice(from, to).map((i, k) => {
    const row = element("div", (i === chosen ? "chosen " : "") + (events[i].event === "violated" ? "bad" : ""), element("time", "", seconds(events[i].at)), describe(events[i]));
    row.title = describe(events[i]);
    row.style.top = (from + k) * ROW + "px";
    row.onclick = () => { stop(); moveTo(i); };
    return row;
  }));
}

// The chosen event, and the ways to continue differently from here.
function showMoment() {
  const e = events[chosen], frame = frameOf.get(chosen), call = e.event === "called" ? callOf.get(e.id) : null;
  $("event").textContent = e.event === "explained" ? `Step ${lessonAt() + 1} of the lesson` : describe(e);
  $("event").className = e.event === "violated" ? "bad" : "";
  $("more").textContent = frame ? frame.lost ? `lost: ${events[frame.j].why}` : `arrives after ${((frame.to - frame.from) / 1e6).toFixed(3)} ms`
    : call ? `${call.how || "no answer"}${call.effect === undefined ? "" : `; took effect at ${seconds(call.effect)} s ${call.place}`}` : "";
  showForks(frame);
  showLesson();
  showLogs();
  showList(true);
}
const lessonAt = () => Math.max(0, lowerBound(lessons, chosen + 1, each => each.i) - 1);
function showLesson() {
  if (!lessons.length) return;
  const place = lessonAt(), lesson = lessons[place];
  $("step").textContent = `Step ${place + 1} of ${lessons.length}`;
  $("lesson-text").textContent = describe(lesson).split(" Look at ")[0];  // The rest is about the picture of the lab.
  $("lesson-source").textContent = [lesson.node ? named(lesson.node) : "", lesson.paper, lesson.function].filter(Boolean).join(" · ");
  $("lesson-back").disabled = place === 0; $("lesson-next").disabled = place === lessons.length - 1;
}
function teach(by) {  // Go to another step of the lesson, and show the events around it, up to the neighbouring steps.
  const place = Math.max(0, Math.min(lessons.length - 1, lessonAt() + by)), lesson = lessons[place];
  if (!lesson) return;
  stop();
  const gaps = [lessons[place - 1], lessons[place + 1]].filter(Boolean).map(other => Math.abs(other.at - lesson.at));
  const span = Math.max(2e6, Math.min(50e6, ...gaps));
  look(lesson.at - span * .9, lesson.at + span * .9);
  moveTo(lesson.i);
}
function showRule() {
  $("verdict").textContent = violated ? `Violated at ${seconds(violated.at)} s` : server?.doubt || (run.seed < 0 && !run.invariants ? "" : "All checks passed");
  $("verdict").className = violated ? "bad" : server?.doubt ? "doubt" : "good";
  if (!violated) return;
  $("rule").hidden = false;
  $("rule-name").textContent = violated.invariant || "A check in the code";
  $("rule-text").textContent = violated.rule || "";
  $("rule-what").textContent = violated.what;
  $("rule-paper").textContent = violated.paper || "";
  $("rule-code").hidden = !violated.source;
  $("rule-source").textContent = `${violated.function} · ${violated.source}`;
  const line = `${(violated.source || "").split(":")[1]}  `;
  $("code").replaceChildren(...(violated.code || "").split("\n").map(each => element(each.startsWith(line) ? "mark" : "span", "", each + "\n")));
}
function goToViolation() {  // Show the last messages before the violation.
  if (!violated) return;
  stop();
  const i = events.lastIndexOf(violated), before = Math.max(0, lowerBound(frames, violated.at, each => each.from) - 12);
  const span = Math.min(60e6, Math.max(3e6, violated.at - (frames[before]?.from ?? 0)));
  look(violated.at - span, violated.at + span * .15);
  moveTo(i);
}
