// The panel beside the stage, with the subject of each lab. Values that have changed in this step are marked.
const MAX_COLUMNS = 4;  // Of Raft's logs. The entries of the other engines are wider, so one less fits.
const MAX_ENTRIES = 8;  // In one line of a log of the reader's Raft.
const LEVELS = ["linearizable", "bounded", "session", "eventual"];
const QUORUMS = { stock: "needs a majority", cart: "needs one member", title: "needs one member" };  // The data of cap.py.
const heading = text => html("h2", "", text);
const legend = (...content) => html("p", "legend", ...content);
const row = (className, ...cells) => html("tr", className, ...cells);

function factOf(actor, name, { first }) {
  const value = actor.facts[name], before = first.actors[actor.name].facts[name];
  if (before === undefined || before === value) return html("b", "", value);
  return html("span", "changed", before !== "–" && html("span", "faint", `${before} → `), html("b", "", value));
}
const factsOf = (actor, moment) => Object.keys(actor.facts).map(name => html("div", "fact", html("span", "faint", `${name} `), factOf(actor, name, moment)));
const nameOf = actor => html("div", "title", html("b", "", actor.name), " ", actor.role && html("span", `badge ${actor.role.replace(" ", "-")}`, actor.role));

function drawTally({ name, voters, needed }, short) {
  const places = Array.from({ length: Math.max(needed, voters.length) }, (_, k) => html("i", voters[k] ? "given" : "", voters[k] && `${short ? "" : "n"}${voters[k]}`));
  return html("div", { class: `tally ${voters.length >= needed ? "full" : ""}`, title: `${name}: ${voters.length}, needed: ${needed}` },
    html("span", "faint", short ? name[0].toUpperCase() : name), places);
}

const drawTimer = (actor, moment) => actor.timeout_at && html("div", "countdown", html("span", "faint", "election timer"),
  html("span", "bar", html("i", { style: `width: ${100 * timeLeft(actor, moment.now) / lab.longestTimeout}%` })), `${Math.round(timeLeft(actor, moment.now) / 1e6)} ms`);

function drawElection(moment) {
  return [heading("Terms, votes and timers"), membersOf(moment.state).map(actor => html("div", `card tall ${actor.role}`,
    html("div", "spread", nameOf(actor), actor.tally && drawTally(actor.tally)), html("div", "facts", factsOf(actor, moment)), drawTimer(actor, moment)))];
}

function drawCell(actor, index, { state, first }) {
  const [cell, before] = [actor, first.actors[actor.name]].map(each => each.log?.find(entry => entry.index === index));
  const removed = before && before.content !== cell?.content && html("small", "bad", "was ", html("s", "", before.content)), decided = state.committed[index];
  if (!cell) return html("td", "", html("div", "entry none"), removed);
  const changed = ["content", "epoch", "committed"].some(field => cell[field] !== before?.[field]);
  const classes = ["entry", cell.committed && "committed", changed && "fresh", decided && decided.content !== cell.content && "conflict"];
  return html("td", "", html("div", { class: classes.filter(Boolean).join(" "), style: hueOf(cell.content) },
    html("b", "", cell.content), html("small", "", cell.epoch), cell.tallies?.map(tally => drawTally(tally, true))),
  removed, cell.unsaved && !isUp(actor) && html("small", "bad", "crashed while saving"));
}

function drawIndex(index, state, isPaxos) {
  const members = membersOf(state), decided = state.committed[index];
  const cells = members.flatMap(actor => actor.log || []).filter(cell => cell.index === index);
  const hasMajority = cells.some(cell => cells.filter(other => other.epoch === cell.epoch).length > members.length / 2);
  // The clients of a lab never write the same value twice, so an equal write is the same request.
  const isRepeated = decided?.content.includes("=") && Object.values(state.committed).some(cell => cell.index < index && cell.content === decided.content);
  return html("th", "", String(index), decided && html("b", "good", " ✓"), isRepeated && html("small", "", "repeat: no effect"),
    isPaxos && !decided && hasMajority && !members.every(isUp) && html("small", "", "may be chosen"));
}

function drawLogs(moment) {
  const { state, clip } = moment, members = membersOf(state), cells = clip.states.flatMap(membersOf).flatMap(actor => actor.log || []);
  const { facts } = membersOf(clip.states.at(-1))[0], isPaxos = "promised" in facts, decided = isPaxos ? "chosen" : "committed";
  const indexes = [...new Set(cells.map(cell => cell.index))].sort((a, b) => a - b).slice(-MAX_COLUMNS + ("term" in facts ? 0 : 1));
  return [heading(isPaxos ? "Promises and accepted values" : "Logs"), html("table", `logs ${members.length < 4 ? "roomy" : ""}`,
    indexes.length && row("", html("th", "", isPaxos ? "slot" : "index"), indexes.map(index => drawIndex(index, state, isPaxos))),
    members.map(actor => row(actor.role, html("td", "", nameOf(actor), factsOf(actor, moment), actor.tally && drawTally(actor.tally)), indexes.map(index => drawCell(actor, index, moment))))),
  indexes.length && legend(html("span", "", html("b", "good", "✓ "), decided), html("span", "", html("i", "entry committed"), `member knows it is ${decided}`), html("span", "", html("i", "entry"), "only stored"),
    html("span", "", html("i", "entry conflict"), `not the ${decided} entry`), cells.some(cell => cell.tallies) && html("span", "", "P, C: members that sent prepare, commit"),
    indexes.at(-1) - indexes[0] >= indexes.length && html("span", "", "Internal entries are hidden"),
    clip.flights.some(flight => flight.label.detail?.startsWith("last ")) && html("span", "", "last: term.index of the sender's last entry"))];
}

function drawReads({ state, first, now, clip }) {
  const calls = Object.entries(state.calls), written = calls.findLast(([, call]) => call.asks.startsWith("put") && call.answer?.ok);
  const newest = written[1].asks.slice("put ".length), reads = calls.slice(calls.indexOf(written));
  const stale = calls.slice(0, calls.indexOf(written)).map(([, call]) => call.asks);
  const clients = [...new Set(["Ada", "Bob", "Carol", ...calls.map(([, call]) => call.client)])];
  const cell = (client, level) => {
    const [id, call] = reads.findLast(([, each]) => each.client === client && each.asks.endsWith(level)) || [];
    if (!call) return html("div", "entry none");
    const [tone, text, note] = !call.answer ? ["", "waits …", "no answer"]
      : call.answer.name === "connection lost" ? ["no", "failed", `${call.member} crashed`] : !call.answer.ok ? ["no", "refused", "no value"]
      : stale.includes(`put ${call.answer.name}`) ? ["stale committed", call.answer.name, "stale"] : ["yes committed", call.answer.name, "newest"];
    return html("div", `entry ${tone} ${first.calls[id] === call && !clip.violated ? "earlier" : "fresh"}`, html("b", "", text), html("small", "", note));
  };
  return [heading("What each client reads"),
    html("div", "card", html("div", "", html("span", "faint", "last completed write "), html("b", "", newest), ` by ${written[1].client}`),
      html("div", "", html("span", "faint", "network "), state.cut.length ? `cut for ${Math.round((now - state.cutAt) / 1e6)} ms` : "works")),
    html("table", "logs reads", row("", html("th", "", "level"), clients.map(client => html("th", "", client))),
      LEVELS.map(level => row("", html("td", "", html("b", "", level)), clients.map(client => html("td", "", cell(client, level)))))),
    legend("Pale reads are from earlier steps.")];
}

function drawSides(moment) {
  const sides = sidesOf(moment.state), size = membersOf(moment.state).length;
  const cart = actor => html("div", "cart", svg("svg", { viewBox: "0 0 26 24" }, svg("path", { d: "M1 2h4l3 14h13l3-10H6M9 21h2M18 21h2" })),
    actor.facts.cart.split(", ").map(item => ["nothing", "refused"].includes(item) ? html("span", "faint", item)
      : html("b", { class: `entry committed ${moment.first.actors[actor.name].facts.cart?.includes(item) ? "" : "fresh"}`, style: hueOf(`item=${item}`) }, item)));
  const shop = actor => html("div", "shop", Object.entries(actor.facts).map(([name, value]) =>
    [html("div", "faint", `${name} at ${actor.name}`, html("small", "", QUORUMS[name])), name === "cart" ? cart(actor) : html("div", `large ${value === "refused" ? "bad" : ""}`, factOf(actor, name, moment))]));
  return [heading("What each side has answered last"), html("div", "sides", sides.map(side => html("div", `card ${side.length > size / 2 ? "" : "minority"}`,
    nameOf({ name: side.map(actor => actor.name).join(" "), role: side.length === size ? "connected" : side.length > size / 2 ? "majority" : "minority" }),
    html("div", "facts", side.filter(actor => Object.keys(actor.facts).length).map(shop)))))];
}

const drawThings = title => moment => [heading(title), Object.values(moment.state.actors).filter(actor => actor.kind)
  .map(actor => html("div", `card ${actor.role === "locked" ? "held" : ""}`, nameOf(actor), html("div", "facts large", factsOf(actor, moment))))];

function drawAccounts(moment) {
  const actors = Object.values(moment.state.actors);
  // A locked group may lack a transfer that the other group has applied. No reader sees such a sum.
  const isLocked = actors.some(actor => actor.role === "locked");
  const sum = actors.reduce((total, actor) => total + (Number(actor.facts.balance) || 0), 0);
  return [drawThings("Balances, locks and the decision")(moment),
    html("div", "card large", html("span", "faint", "sum of the balances "), isLocked ? html("span", "faint", "– shown when no account is locked") : html("b", sum < 0 ? "bad" : "", String(sum)))];
}

function rangesOf(log = []) {  // In a long log, neighbours of one term share a cell if both are committed, or neither.
  const ranges = [];
  for (const cell of log) {
    const last = ranges.at(-1);
    if (log.length > MAX_ENTRIES && last?.epoch === cell.epoch && last.committed === cell.committed) last.indexes = `${last.index}–${cell.index}`;
    else ranges.push({ ...cell, indexes: String(cell.index) });
  }
  return ranges;
}

function drawOwnRaft(moment) {
  const entry = range => html("span", { class: `entry ${range.committed ? "committed" : ""}`, style: hueOf(range.epoch.replace(" ", "=")) },
    html("b", "", range.indexes), html("small", "", range.epoch));
  return [heading("Terms, votes, timers and logs"), membersOf(moment.state).map(actor => html("div", `card ${actor.role}`,
    html("div", "spread", nameOf(actor), drawTimer(actor, moment)), html("div", "facts", factsOf(actor, moment)),
    html("div", "log", html("span", "faint", actor.log ? "log" : "log is empty"), rangesOf(actor.log).map(entry)))),
  legend(html("span", "", html("i", "entry committed"), "committed at this member"), html("span", "", html("i", "entry"), "only stored"))];
}

function drawMessageList({ clip, time, ended }) {  // The messages so far, the latest first. Repetitions share one row.
  const rows = new Map();
  for (const flight of clip.flights.filter(each => each.from <= time).sort((a, b) => a.until - b.until)) {
    const fate = flight.end === undefined || time < flight.until ? "in flight" : flight.lost ? "lost" : "arrived";
    const cells = [`${flight.sender} → ${flight.to}`, flight.label.name, flight.label.fields || "", fate], key = cells.join();
    const times = (rows.get(key)?.times ?? 0) + 1;
    rows.delete(key); rows.set(key, { cells, times });
  }
  $("messages").replaceChildren(heading("The messages of this step, the latest first"), html("table", "", [...rows.values()].reverse().map(({ cells: [link, name, fields, fate], times }) =>
    row(fate.replace(" ", "-"), html("td", "", link), html("td", "", html("b", "", name)), html("td", "fields", fields), html("td", "", fate, times > 1 && `, ${times} times`)))),
  html("p", "faint", ended && !rows.size && "No member has sent a message."));
}

const PANELS = {
  election: drawElection, logs: drawLogs, reads: drawReads, sides: drawSides,
  accounts: drawAccounts, lock: drawThings("The lock and the file"), "own raft": drawOwnRaft,
};
function drawPanel(moment) {
  const { subject, violated, rule } = moment.clip;
  if (isOwnRaft) drawMessageList(moment);  // Its failure is the page's headline.
  $("panel").replaceChildren(html("div", "", PANELS[subject](moment), moment.ended && violated !== null && !isOwnRaft && html("p", "violated", `✕ Check failed: ${violated || "an assertion"}`, rule && html("small", "", `Rule: ${rule}`))));
}
