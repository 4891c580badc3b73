// The picture of the cluster: its nodes on a circle, sorted by zone, and the links between them.

const MAX_LABELLED = 14; // In larger clusters, nodes are dots, and only broken links are drawn.
const MAX_LABEL = 8; // Characters.
const BOX = { width: 70, height: 40 };

// The short names of nodes, by their names. They have the first form in which all differ, and fit into `limit`.
function shortNames(names, limit = Infinity) {
  const words = (text) => text.split(/[-._:]/);
  const long = names.filter((each) => each.length > MAX_LABEL).map(words);
  const distinctive = (text) => words(text).filter((word, place) => long.length < 2 || long.some((each) => each[place] !== word)).join("-");
  const forms = [
    (text) => text.replace(/\.[a-z].*?(?=(\.\d+)?$)/, ""), // Without the domain, and with the number of a process.
    distinctive,
    (text) => `…${distinctive(text).slice(1 - limit)}`,
    (text) => `${distinctive(text).slice(0, limit - 1)}…`,
    (text) => `#${names.indexOf(text) + 1}`, // The row in the table of nodes.
  ];
  for (const form of forms) {
    const short = new Map(names.map((each) => [each, each.length > MAX_LABEL ? form(each) : each]));
    if (new Set([...short.values()].filter((each) => each && each.length <= limit)).size === short.size) return short;
  }
  return new Map();
}

const shortName = (text, limit) => shortNames((overview?.members ?? []).map(name), limit).get(text) ?? text;

// True if two nodes hear each other, false if one does not hear the other, null if they keep no link.
function linkWorks(one, other) {
  const said = [one.health?.links[other.id], other.health?.links[one.id]].filter((each) => each !== undefined);
  return said.length ? said.every(Boolean) : null;
}

// The leader with the highest term. One that is cut off may not know yet that it was replaced.
function leaderOf({ members, leader, unanswered }) {
  return members.filter((each) => each.health?.leads).sort((a, b) => b.health.term - a.health.term)[0]
    ?? members.find((each) => each.id === leader && !unanswered.includes(leader));
}

// The state of a node: a word for it, and its class.
function stateOf(node, now) {
  const isHeard = now.members.some((each) => each.health?.links[node.id]);
  if (!node.health && !isHeard) return !node.name ? ["not started", "absent"] : now.unanswered.includes(node.id) ? ["down", "down"] : ["silent", "absent"];
  const leader = leaderOf(now);
  if (node === leader) return ["leader", "leader"];
  if (leader && linkWorks(node, leader) === false) return ["cut off", "troubled"];
  if (!isHeard && now.members.some((each) => each.health && linkWorks(node, each) === false)) return ["cut off", "troubled"];
  if (node.is_member && node.health?.has_leader === false) return ["no leader", "troubled"];
  return [node.votes ? "follower" : node.is_member ? "learner" : "data node", ""];
}

const onCircle = (radius, turn) => [Math.sin, (angle) => -Math.cos(angle)].map((part) => Math.round(radius * part(2 * Math.PI * turn)));

// An arc outside the nodes of a zone, with its name. In the lower half, it runs backwards, so that the name is upright.
function zoneArc(zone, number, radius, from, to) {
  const isLow = Math.abs((from + to) / 2 - 0.5) < 0.25;
  const [start, end] = (isLow ? [to, from] : [from, to]).map((turn) => onCircle(radius, turn));
  return shape("g", { class: "zone" },
    shape("path", { id: `zone${number}`, d: `M${start} A${radius},${radius} 0 ${Number(to - from > 0.5)} ${Number(!isLow)} ${end}` }),
    shape("text", { dy: 4 }, shape("textPath", { href: `#zone${number}`, startOffset: "50%" }, zone)));
}

function picture(now) {
  const nodes = [...now.members].sort((a, b) => a.zone.localeCompare(b.zone));
  const isLabelled = nodes.length <= MAX_LABELLED;
  const radius = nodes.length < 2 ? 0 : isLabelled ? Math.max(106, 15 * nodes.length) : 150;
  const places = nodes.map((_, place) => onCircle(radius, place / nodes.length));
  const states = nodes.map((each) => stateOf(each, now));
  const links = nodes.flatMap((one, a) => nodes.slice(0, a).map((other, b) => {
    const works = linkWorks(one, other);
    if (works === null || (works && !isLabelled) || [a, b].some((each) => ["down", "absent"].includes(states[each][1]))) return null;
    return shape("path", { class: works ? "link" : "link broken", d: `M${places[a]} L${places[b]}` },
      shape("title", {}, `${name(one)} – ${name(other)}: ${works ? "works" : "broken"}`));
  }));
  const zones = nodes.map((each) => each.zone);
  const outer = radius + (isLabelled ? 54 : 24);
  const arcs = [...new Set(zones)].filter(Boolean).map((zone, number) =>
    zoneArc(zone, number, outer, (zones.indexOf(zone) - 0.35) / nodes.length, (zones.lastIndexOf(zone) + 0.35) / nodes.length));
  const boxes = nodes.map((node, place) => shape("g", { class: `node ${states[place][1]}`, transform: `translate(${places[place]})` },
    shape("title", {}, `${name(node)}: ${states[place][0]}`),
    isLabelled ? [
      shape("rect", { ...BOX, x: -BOX.width / 2, y: -BOX.height / 2, rx: 8 }),
      shape("text", { y: -2, class: "name" }, shortName(name(node), MAX_LABEL)),
      shape("text", { y: 13 }, states[place][0]),
    ] : shape("rect", { x: -5, y: -5, width: 10, height: 10, rx: 5 })));
  const half = Math.max(160, outer + 12);
  const [top, bottom] = arcs.length ? [outer + 12, outer + 12] : [radius + 28, Math.max(0, ...places.map(([, y]) => y)) + 28];
  return element("figure", { class: "picture" },
    shape("svg", { viewBox: [-half, -top, 2 * half, top + bottom], role: "img", "aria-label": "The nodes and their links" }, arcs, links, boxes),
    nodes.length > 1 && element("div", { class: "legend faint" },
      isLabelled && element("span", { class: "works" }, "link works"), element("span", { class: "broken" }, "link is broken")));
}
