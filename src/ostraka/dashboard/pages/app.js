// The dashboard: a view for each URL.
//
// A view is current, or shows its age. It is drawn again at once when the connection or the member's leader changes.
// After a change of data it is drawn again too, but an expensive view pauses first. After a failure, the next event retries.

const VIEWS = { "": cluster, events: eventsView, callers: callersView, keys, key, difference: compared, collections, rows: rowsView, keyspaces, buckets, bucket, locks, leases, queues, sagas, registries };
const TABS = { key: "keys", difference: "keys", rows: "collections", bucket: "buckets" }; // The tabs of the views that have none of their own.
const MONITORED = ["", "events", "callers", "keyspaces"]; // Views with data from `monitored`.
const OF_KEYS = ["keys", "key", "difference", "collections", "rows", "locks", "queues", "registries"]; // Views that change only if keys change.
const LEADERLESS = ["", "events", "callers", "buckets", "bucket"]; // Views that are current without a leader.
const view = document.getElementById("view");
const dialog = document.getElementById("login");
const ageNote = document.getElementById("age");
const account = document.getElementById("account");

let first = document.getElementById("overview").textContent; // The first event usually repeats it.
let overview = JSON.parse(first); // The state of the cluster; null: unknown.
const newest = () => Math.max(0, ...(overview?.members ?? []).map((each) => each.health?.revision ?? 0)); // The revision of the keys.
const ownNode = () => overview?.members.find((each) => each.id === overview.member);
const hasLeader = () => ownNode()?.health?.has_leader === true;
let isLost = false; // True while the member of this page does not answer.
let losses = 0; // The number of lost connections.
const connectionState = () => [losses, overview?.member, overview?.leader, hasLeader(), overview?.has_users, overview?.auth_revision].join();
const dataState = () => [ownNode()?.health?.applied, ownNode()?.health?.revision, newest()].join(); // Permissions have no revision.

let drawing = 0; // The number of the last drawing.
let drawnConnection, drawnData; // Those states at its beginning.
let drawnLogin = currentLogin();
let draft; // A view with typed text whose login has ended: { user, content, currentAt }. Only that user gets it back.
let drawnHash = location.hash; // The URL of the view on the screen.
let isLoading = false; // True from the choice of a view until it appears.
let idleAt = 0; // The time from which changed data is drawn again. Infinity: a drawing is under way.
const durations = new Map(); // For each kind of work, the milliseconds that it took last time.

// Times of day, since other clocks stop while the computer sleeps.
let currentAt = Date.now(); // The last time at which the view had the member's data.
let heardAt = Date.now(); // The last event.
let leaderAt = 0; // The last event in which the member had a leader.

const PAUSE_FACTOR = 10; // Repeated work pauses this many times as long as it takes.
const MAX_AGE = 5000; // Milliseconds, after which a view shows its age.
const POSTPONEMENT = 200; // Milliseconds.
const RETRY_DELAY = 2000; // Milliseconds.
const MAX_IDLE = 30_000; // Milliseconds.
const MAX_SILENCE = 10_000; // Milliseconds without an event, after which the member counts as lost.

// The parts of the present URL, `#/name@space/place`.
function route() {
  const [first, ...rest] = location.hash.replace(/^#\//, "").split("/");
  const [name, space = ""] = first.split(/@|%40/);
  return { name: Object.hasOwn(VIEWS, name) ? name : "", space, place: rest.join("/") };
}

// The milliseconds to pause after work that began at this time. One slow answer, as in an election, causes no pause.
function pauseAfter(kind, began) {
  const before = durations.get(kind) ?? 0;
  durations.set(kind, performance.now() - began);
  return Math.min(MAX_IDLE, PAUSE_FACTOR * Math.min(before, durations.get(kind)));
}

// Draw the view again after the next event, even if no data changes.
function markOutdated() {
  drawnData = null;
}

// Draw the view of the present URL. `again`: only the data has changed.
async function draw(again = false) {
  again &&= !isLoading;
  isLoading = !again;
  const number = ++drawing;
  const began = performance.now();
  const readAt = Date.now();
  idleAt = Infinity;
  drawnConnection = connectionState();
  drawnData = dataState();
  showAge();
  const { name, space, place } = route();
  for (const link of document.querySelectorAll("nav a")) {
    const own = link.hash.replace(/^#\//, "").split("/")[0];
    if (own === (TABS[name] ?? name)) link.setAttribute("aria-current", "page");
    else link.removeAttribute("aria-current");
  }
  let content, failure;
  try {
    content = (await VIEWS[name](decodeURIComponent(place), overview, again, decodeURIComponent(space))).filter(Boolean);
  } catch (error) {
    failure = error;
    content = [element("p", { class: "bad" }, error.message)];
  }
  if (number !== drawing) return;
  idleAt = failure ? 0 : performance.now() + pauseAfter(name, began);
  if (failure?.needsLogin && !again && !dialog.open) askForLogin(draft ? "Your login has ended. Log in again to get your text back." : failure.message);
  if (failure && !failure.isForbidden && !failure.needsLogin) markOutdated(); // The member would report repeated denials.
  if (again && isInUse()) return markOutdated();
  replaceView(content, again);
  currentAt = readAt;
  isLoading = false;
  showAge();
}

const hasTypedText = () => [...view.querySelectorAll("input, textarea")].some((each) => each.value !== each.defaultValue);

// True if a new view would take away the user's input, or the answer to it.
const isInUse = () => hasTypedText() || document.activeElement.matches("select") || view.querySelector("fieldset:disabled, details [role=alert]:not(:empty)") !== null;

function replaceView(content, again) {
  const controls = () => [...view.querySelectorAll("a, button, input, select, textarea, summary")];
  const open = again ? [...view.querySelectorAll("details")].map((each) => each.open) : [];
  const focused = again ? controls().indexOf(document.activeElement) : -1;
  const old = [...view.children];
  if (!again || old.length !== content.length) view.replaceChildren(...content);
  else old.forEach((each, place) => each.isEqualNode(content[place]) || each.replaceWith(content[place])); // This keeps selected text.
  open.forEach((isOpen, place) => view.querySelectorAll("details")[place]?.toggleAttribute("open", isOpen));
  if (focused >= 0) controls()[focused]?.focus({ preventScroll: true });
  else if (!again && location.hash) view.focus({ preventScroll: true });
  if (drawnHash !== location.hash) scrollTo(0, 0);
  drawnHash = location.hash;
}

// Say that the view is loading, or how old it is. A current view has no such note.
function showAge() {
  const { name } = route();
  const mayLag = ownNode()?.is_member && !hasLeader() && !LEADERLESS.includes(name);
  const time = Math.min(currentAt, mayLag ? leaderAt : heardAt, MONITORED.includes(name) ? oldestRequest() : Infinity);
  const age = Date.now() - time;
  const text = time ? `This view is ${duration(Math.max(1, Math.round(age / 1000)))} old.` : "This view may be old.";
  const [note, refresh] = ageNote.children;
  note.textContent = isLoading ? "Loading…" : mayLag ? `${text} The member has no leader.` : text;
  refresh.hidden = isLoading;
  ageNote.hidden = !isLoading && !isLost && !mayLag && age <= MAX_AGE;
  view.setAttribute("aria-busy", isLoading);
}

let postponed; // The timer that waits for the end of a drawing.
function showMonitored() {
  clearTimeout(postponed);
  if (!MONITORED.includes(route().name)) return;
  if (idleAt === Infinity) postponed = setTimeout(showMonitored, POSTPONEMENT); // Otherwise a slow view would never appear.
  else draw(true);
}

function askForLogin(reason) {
  document.getElementById("refusal").textContent = reason;
  document.getElementById("certificate").hidden = !hasCertificate;
  dialog.returnValue = "";
  dialog.showModal();
}

dialog.addEventListener("close", async () => {
  const { user, password } = dialog.querySelector("form").elements;
  const secret = password.value;
  password.value = "";
  try {
    if (dialog.returnValue === "login") await login(user.value, secret);
    if (dialog.returnValue === "certificate") loginWithCertificate();
    if (overview) await show(overview);
  } catch (error) {
    askForLogin(error.message);
  }
});

// The button in the header logs in or out. It is hidden if the cluster has no users.
account.addEventListener("click", () => {
  if (!isLoggedIn()) return askForLogin("");
  logout();
  view.replaceChildren(); // A logout keeps no draft.
  show(overview);
});

// Name the user in the header. Nothing remains of what another user has read, not even while the next view loads.
function showLogin(hasUsers) {
  const { user = "", token } = currentLogin();
  document.getElementById("user").textContent = hasUsers ? user : "";
  account.textContent = token ? "Log out" : "Log in";
  account.hidden = !hasUsers;
  if (token === drawnLogin.token) return;
  if (drawnLogin.token && hasTypedText()) draft = { user: drawnLogin.user, content: [...view.children], currentAt };
  drawnLogin = currentLogin();
  permissions.clear();
  monitoring.clear();
  view.replaceChildren();
  const isRestored = draft?.user === user;
  if (isRestored) restoreDraft();
  if (token) draft = undefined;
  draw(isRestored);
}

// Show the same form again, and not its text in a new one. So saving still fails if the key has changed meanwhile.
function restoreDraft() {
  view.replaceChildren(...draft.content);
  for (const refusal of view.querySelectorAll("[role=alert]")) if (/log in/i.test(refusal.textContent)) refusal.textContent = "";
  currentAt = draft.currentAt;
  isLoading = false;
}

// Show the state of the cluster around the view.
async function show(state) {
  showLogin(state.has_users);
  if (state.has_users) { // Otherwise there is no login, and looking for one would delay the first view.
    state.brief ??= state.findings;
    state.findings = await findings().catch(() => null) ?? state.brief;
    showLogin(true); // The answer may have ended the login.
  }
  overview = state;
  if (hasLeader()) leaderAt = heardAt;
  showProblems(overview, isLost);
}

// A browser has only six connections to a member, so hidden pages close theirs.
let events;
let silence; // The timer that ends if no event comes.
function listen() {
  events?.close();
  clearTimeout(silence);
  if (document.hidden) return;
  events = new EventSource("events");
  events.onmessage = update;
  events.onerror = lose;
  silence = setTimeout(lose, MAX_SILENCE);
}

function lose() {
  isLost = true;
  losses++;
  if (overview) showProblems(overview, isLost);
  clearTimeout(silence);
  silence = setTimeout(listen, RETRY_DELAY); // After an error page of a proxy, the browser would not try again.
}

async function update({ data }) {
  clearTimeout(silence);
  silence = setTimeout(lose, MAX_SILENCE);
  const isShown = data === first;
  first = "";
  isLost = false;
  heardAt = Date.now();
  if (isShown) return;
  await show(JSON.parse(data));
  const { name, space } = route();
  const isUnchanged = OF_KEYS.includes(name) && !space && dataState() === drawnData;
  if (name === "" || connectionState() !== drawnConnection) draw(true);
  else if (isUnchanged && idleAt !== Infinity) currentAt = heardAt;
  else if (performance.now() >= idleAt) draw(true);
}

ageNote.querySelector("button").addEventListener("click", () => draw());
setInterval(showAge, 1000);
document.addEventListener("visibilitychange", listen);
addEventListener("pageshow", listen);
addEventListener("pagehide", () => events?.close());
addEventListener("hashchange", () => {
  draft = undefined;
  if (overview) showProblems(overview, isLost);
  draw();
});
if (overview) show(overview);
draw();
