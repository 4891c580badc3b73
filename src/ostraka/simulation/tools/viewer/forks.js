// Forks: the same run, but a chosen message is lost, or a chosen node crashes. The local server runs them.
const interventions = run.interventions || [];
const sayIntervention = each => {
  const [how, what] = each.split(":"), [node, at] = what.split("@");
  return how === "lose" ? `message ${what} is lost` : `${named(Number(node))} crashes at ${Number(at).toFixed(6)} s`;
};
const urlOf = list => `/?with=${encodeURIComponent(list.join(","))}`;

function fork(intervention) {
  stop();
  $("forks").textContent = "Running the fork …";
  location.assign(urlOf([...interventions, intervention]) + location.hash);
}
function showForks(frame) {
  if (run.seed < 0) return;  // Recorded processes can't run again.
  const choices = [];
  const add = (label, intervention) => {
    const button = element("button", "", label);
    button.disabled = !server; button.title = server ? "run the cluster again, with this fault" : "needs ostraka simulate --view";
    button.onclick = () => fork(intervention);
    choices.push(button);
  };
  if (frame && !frame.lost) add("Lose this message", `lose:${events[frame.i].id}`);
  for (const node of lanes) if (node.id > 0 && !hasDied(node) && node.roles.length && node.roles[0].i <= chosen)
    add(`Crash ${named(node.id)}`, `crash:${node.id}@${((events[chosen].at + 1) / 1e9).toFixed(9)}`);
  $("forks").replaceChildren(element("b", "", "Fork here: "), ...choices);
  if (!server) $("forks").append(element("span", "faint", " with ostraka simulate --view"));
}
function showOrigin() {  // The way from the original run to this fork.
  if (!server) return;
  document.body.classList.toggle("embedded", parent !== window);
  $("command").textContent = server.command;
  $("repeat").hidden = false;
  $("scenario").setAttribute("href", `/scenario${urlOf(interventions).slice(1)}`);
  if (!interventions.length) return;
  $("origin").hidden = false;
  const link = (label, list) => {
    const made = element("a", "", label);
    made.onclick = event => { event.preventDefault(); location.assign(urlOf(list) + location.hash); };
    made.setAttribute("href", urlOf(list));
    return made;
  };
  $("origin").replaceChildren(link("Original run", []), ...interventions.flatMap((each, k) =>
    [" › ", k < interventions.length - 1 ? link(sayIntervention(each), interventions.slice(0, k + 1)) : element("b", "", sayIntervention(each))]));
  const beside = element("button", "", "Show the parent beside it");
  beside.id = "beside"; beside.onclick = toggleParent;
  if (parent === window) $("origin").append(beside);
}
function toggleParent() {  // The parent run in a frame. Its playhead follows this one.
  const frame = $("parent");
  document.body.classList.toggle("split", frame.hidden);
  frame.hidden = !frame.hidden;
  $("beside").textContent = frame.hidden ? "Show the parent beside it" : "Hide the parent";
  if (!frame.hidden) frame.setAttribute("src", urlOf(interventions.slice(0, -1)) + location.hash);
}
function moveParent() {
  const frame = $("parent");
  if (!frame.hidden) frame.contentWindow.postMessage({ at: clock, from: view.from, to: view.to }, location.origin);
}
addEventListener("message", event => {
  if (event.origin !== location.origin || event.source !== parent || parent === window) return;
  const { at, from, to } = event.data;
  look(from, to); moveTo(Math.max(0, lowerBound(events, at + 1, e => e.at) - 1), at);
});
