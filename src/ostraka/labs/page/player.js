// The controls: steps, exercises, the learner's actions, and the full trace.
const MAX_STEP_BUTTONS = 16;  // A longer run has buttons only for its ends, and around the shown step.
let exercise = "", steps = [], position = 0;
let ownActions = [];  // The last steps are the results of these actions.
let shownClip = null, shownPart = 0, animation = 0;
let request = null;  // The query that waits for the server's answer.
const lessonLength = () => steps.length - ownActions.length;
const withCode = text => text.split(/`([^`\n]+)`/).map((part, k) => k % 2 ? html("code", "", part) : part);
const button = (text, onclick, attributes = {}) => Object.assign(html("button", attributes, text), { onclick });
const isRepeatedClick = event => event.detail > 1;  // The first click may have moved another target under the pointer.

function replaceButtons(parent, ...content) {  // The focus stays on the button of the same name, or else on the parent.
  const focused = document.activeElement, hadFocus = parent.contains(focused), labelOf = element => element.ariaLabel ?? element.textContent;
  parent.replaceChildren(...content);
  if (hadFocus) ([...parent.querySelectorAll("button")].find(other => labelOf(other) === labelOf(focused)) ?? parent).focus({ preventScroll: true });
}

function draw(part) {
  const moment = momentOf(shownClip, part);
  $("progress").value = shownPart = part;
  $("clock").textContent = `${(moment.now / 1e6).toFixed(1)} ms`;
  drawPanel(moment); drawStage(moment);
}
function pauseAt(part) {
  cancelAnimationFrame(animation); animation = 0;
  $("play").textContent = part === 1 ? "↻ Replay" : "▶ Play";
  draw(part);
}
function play(from) {
  pauseAt(from);
  $("play").textContent = "❚❚ Pause";
  const start = performance.now(), advance = () => {
    const part = from + (performance.now() - start) / shownClip.duration;
    if (part >= 1) return pauseAt(1);
    draw(part); animation = requestAnimationFrame(advance);
  };
  advance();
}

function showFailure(failure) {  // The reader's mistake. The lines after its sentence are those of the reader's file.
  $("failure").hidden = !failure;
  if (!failure) return;
  const [sentence, ...lines] = failure.what.split("\n");
  $("failure").replaceChildren(html("h2", "", withCode(`✕ ${sentence}`)), html("pre", "", lines.join("\n")),
    html("p", "", withCode(failure.rule ?? ""), failure.paper && ` (${failure.paper})`));
}
function revealFailure() {  // A reload keeps the reader's place. If that is in the lab, but below the mistake, go up to it.
  const wasInLab = frameStorage()?.getItem(placeKey) === "true";  // The frame's new height can't tell: it may have shrunk.
  if (wasInLab && frameElement.getBoundingClientRect().top + $("failure").offsetTop < 0) $("failure").scrollIntoView();
}
const isNumbered = k => lessonLength() <= MAX_STEP_BUTTONS || k === 0 || k >= lessonLength() - 1 || Math.abs(k - position) < MAX_STEP_BUTTONS / 4;

function showStep(wanted, plays = false) {
  if (!steps[wanted]) return;
  position = wanted;
  const { explained } = steps[position], [text, look] = explained.text.split(" Look at ");
  $("text").replaceChildren(...withCode(text));
  $("look").replaceChildren(...withCode(look ? `Look at ${look}` : ""));
  $("source").textContent = [explained.paper, explained.function].filter(Boolean).join(" · ");
  replaceButtons($("steps"), ...steps.map((_, k) => button(ownActions[k - lessonLength()] || String(k + 1), () => showStep(k, true), { "aria-pressed": k === position })).filter((_, k) => isNumbered(k)));
  if (isOwnRaft) showFailure(steps.at(-1).failure);
  $("back").ariaDisabled = position === 0; $("next").ariaDisabled = position === steps.length - 1;  // `disabled` drops the focus.
  showActions();
  shownClip = prepareClip(steps.slice(0, position + 1));
  if (plays && !matchMedia("(prefers-reduced-motion: reduce)").matches) play(0); else pauseAt(1);
  writeUrl(`#${exercise}/${position + 1}${ownActions.length ? `/${lessonLength()}/${ownActions.join().replaceAll(" ", "+")}` : ""}`);
}
function showRun(name, wanted = 0) {
  exercise = name; steps = lab.runs[name]; ownActions = []; request = null;
  const { removed, question } = lab.exercises[name] || {};
  $("introduction").replaceChildren(...name ? [html("b", "bad", `Switched off: ${removed}. `), ...withCode(question)] : withCode(lab.introduction));
  replaceButtons($("runs"), ...Object.keys(lab.runs).map(each => button(each ? `Break a rule: ${each}` : "Lesson", () => showRun(each),
    { "aria-pressed": each === name, title: lab.exercises[each]?.removed || "" })));
  showStep(steps[wanted] ? wanted : 0);
}

const possibleActions = () => lab.hasServer ? steps[position].actions : Object.keys(steps[position].recorded);
function offer(shape, action) {  // Let a click on a part of the stage take an action.
  if (!possibleActions().includes(action)) return shape;
  shape.classList.add("offered");
  shape.append(svg("title", "", action));
  // While a clip plays, no shape lasts for a whole click. A finger causes this event only with a tap, and not with a scroll.
  shape.onmousedown = event => event.button === 0 && !isRepeatedClick(event) && act(action);
  return shape;
}
function showActions() {
  const verbs = new Map();
  for (const action of [...possibleActions()].sort()) {
    const [, verb, target] = action.match(/^(.+ at\b|\w+) ?(.*)$/);
    const text = target.replace(" ", "–") || (verb === "heal" ? "all" : "a moment");
    verbs.set(verb, [...verbs.get(verb) || [], button(text, () => act(action), { "aria-label": action })]);
  }
  replaceButtons($("actions"), html("div", "", verbs.size && html("b", "", "Try it:"), [...verbs].map(([verb, buttons]) => html("span", "", verb, buttons)),
    ownActions.length && button("↩ Back to the lesson", () => showRun(exercise, lessonLength() - 1))));
  $("status").replaceChildren(...withCode(lab.hasServer ? "" : `This page plays ${isOwnRaft ? "a recorded run" : "recorded runs"}. To choose any fault, run \`ostraka lab ${lab.name} --view\`.`));
}
async function act(action) {  // Continue from the end of the shown step.
  if (request) return;
  const step = Math.min(position + 1, lessonLength());
  if (!await continueRun(step, [...ownActions.slice(0, position + 1 - step), action])) return;
  showStep(steps.length - 1, true);
  for (const id of ["stage", "lesson", "failure"]) $(id).scrollIntoView({ block: "nearest" });  // If they don't fit, the later one wins.
}
async function continueRun(step, actions) {  // Replace the steps after this one by the results of actions. False if it has not.
  const query = request = { exercise, step, actions };
  $("status").textContent = "The cluster is running …";
  const result = await fetchSteps(query).catch(error => error);
  if (request !== query) return false;  // The learner has chosen another run meanwhile.
  request = null;
  if (result instanceof Error) {
    $("status").replaceChildren(html("b", "bad", withCode(result.message)));
    return false;
  }
  steps = result; ownActions = actions.slice(0, steps.length - step);  // A mistake of the reader ends the run early.
  return true;
}
async function fetchSteps(query) {
  if (!lab.hasServer) {
    const recorded = steps[query.step - 1].recorded[query.actions];
    if (!recorded) throw new Error("This page has no recording of these actions.");
    return [...steps.slice(0, query.step), recorded];
  }
  const answer = await fetch(`act?${new URLSearchParams({ ...query, version: lab.version })}`).catch(() => null);
  const command = location.pathname === "/" ? `ostraka lab ${lab.name} --view` : "ostraka learn";
  if (!answer) throw new Error(`The server does not answer. Run "${command}" again.`);
  if (answer.status === 404) throw new Error("The server was restarted. Reload this page.");  // The lab has a new address.
  if (!answer.ok) throw new Error(await answer.text());
  return answer.json();
}

function showTrace() {  // The simulator's viewer, at the present step.
  pauseAt(shownPart);  // A clip changes the page's height, which would move the dialog.
  const page = new DOMParser().parseFromString(lab.viewer, "text/html"), traces = steps.map(step => step.trace);
  page.getElementById("trace").textContent = traces.join("").replaceAll("<", "\\u003c");
  const event = traces.slice(0, position + 1).join("").split("\n").length - 2, at = steps[position].explained.at / 1e9;
  const span = Math.max(.002, at - shownClip.states[0].at / 1e9), view = new URLSearchParams({ event, from: at - span, to: at + span / 4 });
  URL.revokeObjectURL($("viewer").src.split("#")[0]);
  const src = `${URL.createObjectURL(new Blob(["<!doctype html>", page.documentElement.outerHTML], { type: "text/html" }))}#${view}`;
  $("viewer").replaceWith(html("iframe", { id: "viewer", title: $("viewer").title, src }));  // A frame's second URL would enter the browser's history.
  $("trace").showModal();
  if (!frameElement) return;
  // The frame of a lab may be higher than the screen. The dialog lies at its end.
  $("trace").style.maxHeight = `${parent.innerHeight - 16}px`;
  frameElement.scrollIntoView({ block: "end" });
}

// The URL names the shown step: #two-votes/2, or #/5 in the lesson. #/6/4/wait,heal is step 6, with two actions after step 4.
// A frame starts at its first URL again after a reload or Back, so it also keeps the current one in the tab's storage.
const frameNumber = frameElement && [...parent.document.querySelectorAll("iframe")].indexOf(frameElement);  // A lesson may have a lab twice.
const storageKey = `lab ${lab.name} ${frameElement?.src.split("#")[1]} ${frameNumber}`;
const placeKey = `${storageKey} reaches the screen`;
if (frameElement) parent.addEventListener("pagehide", () => frameStorage()?.setItem(placeKey, frameElement.getBoundingClientRect().bottom > 0));
function frameStorage() {
  try {
    return frameElement && sessionStorage;
  } catch {
    return null;  // The browser's settings forbid it.
  }
}
function writeUrl(hash) {
  history.replaceState(null, "", hash);
  frameStorage()?.setItem(storageKey, location.hash);
}
async function readUrl(hash) {
  const [name, number, step, actions] = hash.slice(1).split("/");
  showRun(hash && Object.hasOwn(lab.runs, name) ? name : lab.first, (step ?? number) - 1);
  if (!actions || position !== step - 1) return;
  writeUrl(hash);  // Another reload may come before the answer.
  if (await continueRun(position + 1, actions.replaceAll("+", " ").split(","))) showStep(steps[number - 1] ? number - 1 : steps.length - 1);
  revealFailure();
}

$("back").onclick = () => showStep(position - 1);
$("next").onclick = () => showStep(position + 1, true);
$("play").onclick = () => animation ? pauseAt(shownPart) : play(shownPart % 1);
$("progress").oninput = event => pauseAt(Number(event.target.value));
$("show-trace").onclick = showTrace;
$("close-trace").onclick = () => $("trace").close();
document.addEventListener("keydown", event => {
  const id = { ArrowLeft: "back", ArrowRight: "next", " ": event.target.tagName !== "BUTTON" && "play" }[event.key];
  if (!id || event.altKey || event.ctrlKey || event.metaKey || event.target === $("progress") || $("trace").open) return;
  event.preventDefault(); $(id).click();
});
$("actions").addEventListener("click", event => isRepeatedClick(event) && event.stopPropagation(), { capture: true });
addEventListener("hashchange", () => readUrl(location.hash));
addEventListener("resize", () => shownClip && draw(shownPart));
// The docs site fits its frame to the page.
new ResizeObserver(() => parent.postMessage({ labHeight: document.body.offsetHeight }, "*")).observe(document.body);
document.body.classList.toggle("own-raft", Boolean(isOwnRaft));
$("messages").hidden = !isOwnRaft;
if (lab.failure) {  // The reader's file does not load.
  showFailure(lab.failure);
  $("introduction").textContent = lab.introduction;
  document.querySelector("main").hidden = true;
} else if (lab.runs[""].at(-1).failure && isOwnRaft) showRun("", lab.runs[""].length - 1);
else readUrl(frameStorage()?.getItem(storageKey) ?? location.hash);
revealFailure();
if (frameElement) parent.addEventListener("pageshow", () => requestAnimationFrame(revealFailure), { once: true });  // The browser may restore the place only then.
if (isOwnRaft && !frameElement) history.scrollRestoration = "manual";  // Without a lesson around it, begin at the mistake.
