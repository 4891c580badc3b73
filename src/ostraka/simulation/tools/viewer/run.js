// The run: its events, and the lanes, messages, calls and logs that follow from them.
"use strict";
const $ = id => document.getElementById(id);
const events = $("trace").textContent.trim().split("\n").map(line => JSON.parse(line));
const server = JSON.parse($("server").textContent);  // Data of the local server. null: the page is a file.
const run = { seed: "?", engine: "", workload: "", nodes: [], misfortunes: [], ...events.find(e => e.event === "run") };
const end = Math.max(events.at(-1).at, 1);
const violated = events.findLast(e => e.event === "violated");
const seconds = (t, digits = 6) => (t / 1e9).toFixed(digits);
const named = id => id > 0 ? `n${id}` : id ? `n${-id}′` : "all";
const effectPlace = e => e.place || `with entry ${e.index}`;
const linkNames = e => e.links.map(([a, b]) => `${named(a)}→${named(b)}`).join(" ");

function describe(e) {
  switch (e.event) {
    case "run": return e.seed < 0 ? "recorded" : `seed ${e.seed}`;
    case "note": return e.text;
    case "explained": return e.text.replaceAll("`", "");  // They mark code for the lab's page.
    case "sent": return `${named(e.sender)} → ${named(e.to)}  ${e.message} ${e.fields}`;
    case "arrived": return `${named(e.to)} ← ${named(e.sender)}  ${e.message}`;
    case "lost": return `${named(e.sender)} × ${named(e.to)}  ${e.message}: ${e.why}`;
    case "started": return `${named(e.node)} starts`;
    case "died": return `${named(e.node)} dies`;
    case "paused": return `${named(e.node)} is paused until ${seconds(e.until)}`;
    case "cut": return `cut: ${linkNames(e)}`;
    case "mended": return `healed: ${linkNames(e)}`;
    case "stands": return `${named(e.node)} is ${e.role} in epoch ${e.epoch}`;
    case "decided": return `entry ${e.index} decided in epoch ${e.epoch}`;
    case "log": return `${named(e.node)}'s log: ${(e.entries || []).map(([index, epoch, what]) => `${epoch}.${index} ${what}; `).join("")}` +
      `committed ${e.committed}, applied ${e.applied}${e.vote ? `; ${e.vote}` : ""}`;
    case "called": return `${e.client} → ${named(e.node)}  ${e.asks}`;
    case "answered": return `${e.client} ← ${named(e.node)}  ${e.how}`;
    case "effect": { const call = callOf.get(e.id); return `${call ? `${call.client}: ${call.asks}` : "a call"} takes effect ${effectPlace(e)}`; }
    case "givenup": return `${e.client} × ${named(e.node)}  given up`;
    case "struck": return e.misfortune;
    case "peace": return "the faults have ended";
    case "violated": return `VIOLATED: ${e.what}`;
  }
  return e.event;
}

// The first place in a list, sorted by this field, whose value is at least `value`.
function lowerBound(list, value, field = each => each) {
  let low = 0, high = list.length;
  while (low < high) { const middle = low + high >> 1; if (field(list[middle]) < value) low = middle + 1; else high = middle; }
  return low;
}
const latest = (list, i) => list[lowerBound(list, i + 1, each => each.i) - 1];  // The last element up to event `i`.

const nodes = new Map(), clients = new Map(), frames = [], calls = [], kinds = new Map(), lessons = [];
const faults = [], decided = [], commits = [], sentFrames = new Map(), callOf = new Map(), frameOf = new Map();
let faultsEnd = Infinity, longestFlight = 0;
const lane = id => nodes.get(id) ||
  nodes.set(id, { id, roles: [], deaths: [], pauses: [], bands: [], cells: new Map(), states: [] }).get(id);

function closeRole(node, at) {
  const last = node.roles.at(-1);
  if (last && last.to === end) last.to = at;
}
function addFrame(i, e, lost) {
  const sent = sentFrames.get(e.id);
  if (!sent) return;
  lane(e.sender); lane(e.to);
  const frame = { from: sent.e.at, to: e.at, a: e.sender, b: e.to, kind: e.message, lost, i: sent.i, j: i };
  frames.push(frame); frameOf.set(i, frame);
  if (!frameOf.has(sent.i)) frameOf.set(sent.i, frame);
  longestFlight = Math.max(longestFlight, e.at - sent.e.at);
}
// A node's log: for each index the entries that it has had, each with the event `i` that stored or removed it.
function addLogChange(i, e) {
  const node = lane(e.node), before = node.states.at(-1);
  for (const [index, epoch, what, phase = ""] of e.entries || []) {
    if (!node.cells.has(index)) node.cells.set(index, []);
    node.cells.get(index).push({ i, epoch, what, phase });
  }
  for (let index = e.last + 1; before && index <= before.last; index++) {
    const cell = node.cells.get(index);
    if (cell && !cell.at(-1).gone) cell.push({ i, gone: true });
  }
  if (e.committed > (commits.at(-1)?.upto || 0)) commits.push({ i, upto: e.committed });  // The highest committed index so far.
  node.states.push({ i, last: e.last, committed: e.committed, applied: e.applied, vote: e.vote || "" });
}
const cutLinks = new Set();
function updatePartitions(at) {  // Find the nodes that are disconnected from most other nodes, from this time on.
  const ids = [...nodes.keys()], side = new Map();
  for (const id of ids) {
    if (side.has(id)) continue;
    const reached = [id];
    side.set(id, id);
    for (const one of reached) for (const other of ids)
      if (!side.has(other) && !cutLinks.has(`${one},${other}`) && !cutLinks.has(`${other},${one}`)) { side.set(other, id); reached.push(other); }
  }
  const sizes = new Map();
  for (const each of side.values()) sizes.set(each, (sizes.get(each) || 0) + 1);
  const largest = [...sizes].sort((a, b) => b[1] - a[1])[0]?.[0];
  const partly = new Set([...cutLinks].flatMap(link => link.split(",").map(Number)));
  for (const id of ids) {
    const how = side.get(id) !== largest ? "disconnected" : partly.has(id) ? "partly" : "", bands = lane(id).bands, last = bands.at(-1);
    if (last && last.to === end) { if (last.how === how) continue; last.to = at; }
    if (how) bands.push({ from: at, to: end, how });
  }
}
run.nodes.forEach(lane);
events.forEach((e, i) => {
  switch (e.event) {
    case "explained": lessons.push({ i, ...e }); break;
    case "sent": sentFrames.set(e.id, { e, i }); kinds.set(e.message, (kinds.get(e.message) || 0) + 1); break;
    case "arrived": addFrame(i, e, false); break;
    case "lost": addFrame(i, e, true); break;
    case "started": lane(e.node).roles.push({ from: e.at, to: end, role: "starts", epoch: 0, i }); break;
    case "died": closeRole(lane(e.node), e.at); lane(e.node).deaths.push({ at: e.at, i }); break;
    case "stands": closeRole(lane(e.node), e.at); lane(e.node).roles.push({ from: e.at, to: end, role: e.role, epoch: e.epoch || 0, i }); break;
    case "paused": lane(e.node).pauses.push({ from: e.at, to: e.until, i }); break;
    case "cut": e.links.forEach(link => cutLinks.add(link.join())); updatePartitions(e.at); break;
    case "mended": e.links.forEach(link => cutLinks.delete(link.join())); updatePartitions(e.at); break;
    case "decided": decided.push({ at: e.at, i }); break;
    case "log": addLogChange(i, e); break;
    case "struck": faults.push({ at: e.at, i }); break;
    case "peace": faultsEnd = e.at; break;
    case "called": {
      const call = { from: e.at, to: end, left: 0, client: e.client, node: e.node, asks: e.asks, look: "open", i };
      if (!clients.has(e.client)) clients.set(e.client, []);
      clients.get(e.client).push(call); calls.push(call); callOf.set(e.id, call); break;
    }
    case "effect": { const call = callOf.get(e.id); if (call) Object.assign(call, { effect: e.moment, place: effectPlace(e) }); break; }
    case "givenup": if (callOf.has(e.id)) callOf.get(e.id).left = e.at; break;
    case "answered": {
      const call = callOf.get(e.id);
      if (call) Object.assign(call, { to: e.at, how: e.how, look: e.done === undefined ? "done" : e.done === null ? "unknown" : "refused" });
    }
  }
});
frames.sort((a, b) => a.from - b.from);
const lanes = [...nodes.values()].sort((a, b) => Math.abs(a.id) - Math.abs(b.id) || b.id - a.id);

// A client that makes no more calls gives its lane to a later client.
const clientLanes = [];
for (const [name, own] of clients) {
  const from = own[0].from, to = Math.max(...own.map(call => call.left || call.to)), free = clientLanes.find(lane => lane.to < from);
  if (free) { free.calls.push(...own); free.to = to; free.name = "clients"; } else clientLanes.push({ name, calls: own, to });
}
clientLanes.sort((a, b) => a.name.localeCompare(b.name, "en", { numeric: true }));
const blamedCalls = new Set([...(violated?.what || "").matchAll(/\[(\d+)…/g)].map(found => Number(found[1])));
