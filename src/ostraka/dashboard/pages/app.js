// The dashboard: a view for each URL. A view is drawn again when its data has changed.

const VIEWS = { "": cluster, events: eventsView, callers: callersView, keys, key, difference: compared, keyspaces, buckets, bucket, locks, leases, queues, sagas, registries };
const TABS = { key: "keys", difference: "keys", bucket: "buckets" }; // The tabs of the views that have none of their own.
const MONITORED = ["", "events", "callers", "keyspaces"]; // Views with data from `monitored`.
const OF_KEYS = ["keys", "key", "difference", "locks", "queues", "registries"]; // Views that change only if keys change.
const view = document.getElementById("view");
const dialog = document.getElementById("login");
const account = document.getElementById("account");

let first = document.getElementById("overview").textContent; // The first event usually repeats it.
let overview = JSON.parse(first); // The state of the cluster; null: unknown.
const newest = () => Math.max(0, ...(overview?.members ?? []).map((each) => each.health?.revision ?? 0)); // The revision of the keys.
let drawnRevision = newest();
let drawing = 0;
let isLost = false; // True while the member of this page does not answer.
let idleAt = 0; // The time from which changed data is drawn again: this takes at most a hundredth of the time.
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

// Draw the view of the present URL. `again`: only the data has changed.
async function draw(again = false) {
  const number = ++drawing;
  const began = performance.now();
  idleAt = Infinity;
  const { name, space, place } = route();
  for (const link of document.querySelectorAll("nav a")) {
    const own = link.hash.replace(/^#\//, "").split("/")[0];
    if (own === (TABS[name] ?? name)) link.setAttribute("aria-current", "page");
    else link.removeAttribute("aria-current");
  }
  let content;
  try {
    content = (await VIEWS[name](decodeURIComponent(place), overview, again, decodeURIComponent(space))).filter(Boolean);
  } catch (error) {
    askIfNeeded(error);
    content = [element("p", { class: "bad" }, error.message)];
  }
  if (number === drawing) idleAt = performance.now() + Math.min(MAX_IDLE, 100 * (performance.now() - began));
  const isEdited = [...view.querySelectorAll("input, textarea")].some((each) => each.value !== each.defaultValue)
    || document.activeElement.matches("select");
  if (number !== drawing || (again && isEdited)) return;
  const controls = () => [...view.querySelectorAll("a, button, input, select, textarea, summary")];
  const open = again ? [...view.querySelectorAll("details")].map((each) => each.open) : [];
  const focused = again ? controls().indexOf(document.activeElement) : -1;
  const old = [...view.children];
  if (!again || old.length !== content.length) view.replaceChildren(...content);
  else old.forEach((each, place) => each.isEqualNode(content[place]) || each.replaceWith(content[place])); // This keeps selected text.
  open.forEach((isOpen, place) => view.querySelectorAll("details")[place]?.toggleAttribute("open", isOpen));
  if (focused >= 0) controls()[focused]?.focus({ preventScroll: true });
  else if (!again && location.hash) view.focus({ preventScroll: true });
}

let postponed; // The timer that waits for the end of a drawing.
function showMonitored() {
  clearTimeout(postponed);
  if (!MONITORED.includes(route().name)) return;
  if (idleAt === Infinity) postponed = setTimeout(showMonitored, POSTPONEMENT); // Otherwise a slow view would never appear.
  else draw(true);
}

function askIfNeeded(error) {
  if (error instanceof Refused && error.needsLogin && !dialog.open) askForLogin(error.message);
}

function askForLogin(reason) {
  document.getElementById("refusal").textContent = reason;
  dialog.showModal();
}

dialog.addEventListener("close", async () => {
  if (dialog.returnValue !== "login") return;
  const { user, password } = dialog.querySelector("form").elements;
  const secret = password.value;
  password.value = "";
  try {
    await login(user.value, secret);
    await show(overview);
    draw();
  } catch (error) {
    askForLogin(error.message);
  }
});

// The button in the header logs in or out. It is hidden if the cluster has no users.
account.addEventListener("click", async () => {
  if (!isLoggedIn()) return askForLogin("");
  logout();
  await show(overview);
  draw();
});

// Show the state of the cluster around the view.
async function show(state) {
  if (state.has_users) { // Otherwise there is no login, and looking for one would delay the first view.
    state.brief ??= state.findings;
    state.findings = await findings().catch(() => null) ?? state.brief;
    account.textContent = isLoggedIn() ? "Log out" : "Log in";
  }
  account.hidden = !state.has_users;
  overview = state;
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
  if (isShown) return;
  await show(JSON.parse(data));
  const { name, space } = route();
  const isUnchanged = OF_KEYS.includes(name) && !space && newest() === drawnRevision;
  if (name !== "" && (isUnchanged || performance.now() < idleAt)) return;
  drawnRevision = newest();
  draw(true);
}

document.addEventListener("visibilitychange", listen);
addEventListener("pageshow", listen);
addEventListener("pagehide", () => events?.close());
addEventListener("hashchange", () => {
  if (overview) showProblems(overview, isLost);
  draw();
});
if (overview) show(overview);
draw();
