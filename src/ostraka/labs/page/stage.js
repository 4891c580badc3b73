// The stage: members, clients, links, and the messages between them.
const RADIUS = 36, LINE = 17, MARGIN = 6;  // Sizes in the units of the stage, which is 480 high.
const FULL_WIDTH = 600, MIN_WIDTH = 340;
let stageWidth = FULL_WIDTH;
const RINGS = {
  3: { n1: [105, 345], n2: [495, 345], n3: [300, 120] },
  4: { n1: [105, 120], n2: [495, 120], n3: [495, 362], n4: [105, 362] },
  5: { n1: [300, 112], n2: [530, 212], n3: [415, 368], n4: [185, 368], n5: [70, 212] },
};
// A client without a place is shown as a note at its member.
const PLACES = {
  reads: { n3: [75, 100], n1: [75, 380], n2: [255, 262], Ada: [545, 75], Bob: [545, 250], Carol: [545, 410] },
  sides: { n1: [95, 92], n2: [300, 190], n3: [505, 92], "client at n1": [95, 430], "client at n2": [300, 430], "client at n3": [505, 430] },
  accounts: {
    n1: [290, 90], n2: [238, 250], n3: [290, 400], Alice: [45, 90], Bob: [45, 260], Carol: [45, 390], bank: [45, 420],
    "group of alice": [530, 75], "group of bob": [530, 240], ledger: [530, 405],
  },
  lock: { lock: [300, 70], "worker 1": [90, 240], "worker 2": [510, 240], file: [300, 410] },
};
const between = (a, b, part) => [a[0] + (b[0] - a[0]) * part, a[1] + (b[1] - a[1]) * part];
const group = ([x, y], className, ...content) => svg("g", { transform: `translate(${x} ${y})`, class: className }, ...content);
const words = (y, className, text) => text && svg("text", { y, class: className }, text);
const box = (width, height, rx) => svg("rect", { x: -width / 2, y: -height / 2, width, height, rx });
const segment = (a, b, className) => svg("path", { d: `M${a}L${b}`, class: className });
const labelText = label => `${label.name} ${label.detail || ""}`.trim();
const canvas = document.createElement("canvas").getContext("2d"), { fontFamily } = getComputedStyle(document.body);
const widthOf = (text, weight) => Object.assign(canvas, { font: `${weight} 12px ${fontFamily}` }).measureText(text).width;
const sizeOf = labels => [Math.max(...labels.map(({ name, detail }) => widthOf(name, 400) + widthOf(detail ? ` ${detail}` : "", 700))) + 16, labels.length * LINE + 5];
const onStage = ([x, y], [width]) => [Math.max(MARGIN + width / 2, Math.min(stageWidth - MARGIN - width / 2, x)), y];

function pill(place, labels, className = "") {
  const size = sizeOf(labels);
  return group(onStage(place, size), `pill ${className}`, box(...size, 10),
    labels.map((label, k) => svg("text", { y: (k - (labels.length - 1) / 2) * LINE, class: toneOf(label) },
      label.name, label.detail && svg("tspan", "", ` ${label.detail}`))));
}

// On a narrow screen, the places move closer together, so that shapes and labels keep their size.
function fitStage(places, state) {
  const { width, height } = $("stage").getBoundingClientRect();
  stageWidth = Math.max(MIN_WIDTH, Math.min(FULL_WIDTH, 480 * width / height || FULL_WIDTH));
  $("stage").setAttribute("viewBox", `0 0 ${stageWidth} 480`);
  return Object.fromEntries(Object.entries(places).map(([name, [x, y]]) =>
    [name, onStage([x * stageWidth / FULL_WIDTH, y], [state.actors[name]?.kind ? 124 : 2 * RADIUS])]));
}

function drawStage(moment) {
  const { state, clip } = moment, places = fitStage(PLACES[clip.subject] || RINGS[membersOf(state).length], state);
  const flights = clip.flights.filter(flight => places[flight.sender] && places[flight.to]);
  const named = [...flights.flatMap(flight => [flight.sender, flight.to]), ...currentCalls(moment).map(call => call.client)];
  const clients = [...new Set(named)].filter(name => places[name] && !state.actors[name]);
  const taken = [...Object.keys(state.actors), ...clients].map(name => [...places[name], state.actors[name]?.kind ? 130 : 88, 88]);
  const actors = Object.values(state.actors).map(actor => actor.kind ? drawThing(actor, places) : drawMember(actor, places, moment, taken));
  const [arrows, labels] = drawMessages(flights, places, moment, taken);
  $("stage").replaceChildren(svg("g", "", drawNetwork(state, places), arrows, actors, clients.map(name => drawClient(name, places, moment)), labels));
}

function drawNetwork(state, places) {
  const members = membersOf(state).filter(isUp), sides = sidesOf(state);
  const areas = sides.length > 1 && sides.map(side => svg("path", {
    d: `M${side.map(member => places[member.name]).join("L")}Z`, class: `side ${side.length > membersOf(state).length / 2 ? "" : "minority"}`,
  }));
  return [areas, members.flatMap((one, k) => members.slice(k + 1).map(other => {
    const a = places[one.name], b = places[other.name], cut = isCut(state, one, other);
    return offer(svg("g", `link ${cut ? "cut" : ""}`, segment(a, b, "wide"), segment(a, b, ""), cut && members.length < 4 && group(between(a, b, .5), "", words(0, "", "✂"))),
      `${cut ? "heal" : "cut"} ${one.name} ${other.name}`);
  }))];
}

const hasTimedOut = ({ name }, past) => past.slice(1).some((state, k) => past[k].actors[name].timeout_at <= state.at);

function newsOf(actor, { past, state, first, clip }) {  // The faults of a member, and their ends in this step.
  const roles = past.map(each => each.actors[actor.name].role);
  if (!isUp(actor)) return roles[0] === "down" ? [] : [{ name: "crashes", ok: false }];
  const wasReached = clip.flights.some(flight => flight.between_members && !flight.lost && flight.end < past.length && [flight.sender, flight.to].includes(actor.name));
  return [
    actor.lies && { name: "traitor", ok: false },
    roles.includes("down") ? { name: roles[0] === "down" ? "restarted" : "crashed, restarted" }
      : isAlone(first, actor) && !isAlone(state, actor) && { name: "reconnected", ok: true },
    (isOwnRaft ? hasTimedOut(actor, past) : clip.subject === "election" && roles.indexOf("pre-candidate") > 0) && { name: "timed out" },
    ["leader", "primary"].includes(actor.role) && roles.some(role => role !== actor.role) && { name: `new ${actor.role}`, ok: true },
    isAlone(state, actor) && { name: wasReached ? "then cut off" : "cut off", ok: false },
  ].filter(Boolean);
}

function drawMember(actor, places, moment, taken) {
  const [x, y] = places[actor.name], outward = y < 240 ? -1 : 1, [fact] = moment.clip.subject === "sides" ? [] : Object.entries(actor.facts);
  const role = isUp(actor) ? actor.role : "✕ down", news = newsOf(actor, moment);
  const calls = currentCalls(moment).filter(call => call.member === actor.name && !places[call.client] && (isUp(actor) || news.length));
  const notes = [
    ...news.length ? [{ name: news.map(each => each.name).join(", "), ok: news.every(each => each.ok === news[0].ok) ? news[0].ok : undefined }] : [],
    ...calls.slice(-1).map(call => ({ name: `${call.client}: ${call.asks} ·`, detail: answerText(call), ok: call.answer?.ok })),
  ].map((label, k) => {
    const place = onStage([x, y + outward * (RADIUS + (fact ? 40 : 18) + 24 * k)], sizeOf([label]));
    taken.push([...place, ...sizeOf([label])]);
    return pill(place, [label], `note ${toneOf(label)}`);
  });
  if (fact) taken.push([x, y + outward * (RADIUS + 19), ...sizeOf([{ name: fact.join(" ") }])]);
  const timer = actor.timeout_at && [svg("circle", { r: RADIUS + 6, class: "track" }), svg("circle", {
    r: RADIUS + 6, class: "timer", pathLength: 1, "stroke-dasharray": `${timeLeft(actor, moment.now) / lab.longestTimeout} 1`,
  })];
  const member = group([x, y], `member ${actor.role} ${actor.lies ? "lies" : ""}`, timer, svg("circle", { r: RADIUS, class: "body" }),
    words(role ? -9 : 0, "name", actor.name), words(11, "role", role), fact && words(outward * (RADIUS + 19), "caption", fact.join(" ")));
  return [offer(member, `${isUp(actor) ? "crash" : "restart"} ${actor.name}`), notes];
}

function drawThing(actor, places) {
  const [value] = Object.values(actor.facts), held = ["locked", "paused"].includes(actor.role);
  const padlock = actor.role === "locked" && group([50, -36], "padlock", svg("path", { d: "M-6 -6v-5a6 6 0 0 1 12 0v5" }), box(20, 16, 3));
  return group(places[actor.name], `thing ${held ? "held" : ""}`, box(124, 72, 12), words(-19, "faded", actor.name),
    words(5, value.length > 8 ? "caption" : "name", value), held && words(25, "role", actor.role), padlock);
}

function drawClient(name, places, moment) {
  const calls = Object.values(moment.state.calls).filter(call => call.client === name);
  const waits = calls.some(call => !call.answer && call.member === calls.at(-1).member);  // It has given up on earlier members.
  return group(places[name], "client", svg("circle", { cy: -15, r: 9 }), svg("path", { d: "M-16 12a16 16 0 0 1 32 0z" }),
    words(25, "caption", name), waits && words(42, "waits", "waits …"));
}

function routeOf(flight, places, state) {  // From edge to edge. The two directions lie side by side. A client's name is below it.
  const a = places[flight.sender], b = places[flight.to], length = Math.hypot(b[0] - a[0], b[1] - a[1]);
  const dx = (b[0] - a[0]) / length, dy = (b[1] - a[1]) / length;
  const gap = name => state.actors[name]?.kind ? Math.min(70 / Math.abs(dx), 46 / Math.abs(dy)) : state.actors[name] ? RADIUS + 10 : 30 + 22 * Math.max(0, name === flight.sender ? dy : -dy);
  return [gap(flight.sender), length - gap(flight.to)].map(far => [a[0] + dx * far - dy * 9, a[1] + dy * far + dx * 9]);
}

function freePlace(a, b, size, obstacles, isOneWay) {  // The place at an arrow at which a label covers the least.
  const length = Math.hypot(b[0] - a[0], b[1] - a[1]), side = [(a[1] - b[1]) / length, (b[0] - a[0]) / length];
  const overlap = (distance, one, other) => Math.max(0, Math.min(one, other, (one + other) / 2 + 2 - Math.abs(distance)));
  const covered = ([x, y]) => obstacles.reduce((sum, [u, v, width, height]) => sum + overlap(x - u, size[0], width) * overlap(y - v, size[1], height), 0);
  const distances = [.3, .55, .8, ...isOneWay ? [-.3, -.55, -.8] : []];  // The other side belongs to the arrow back.
  const places = distances.flatMap(away => [.4, .3, .5, .2, .6, .7, .1, .8].map(part => between(a, b, part).map((value, k) => value + side[k] * size[k] * away)))
    .map(place => onStage(place, size));
  return places.reduce((one, other) => covered(other) < covered(one) ? other : one);
}

// A message moves with its label, and leaves an arrow. At the end, each arrow names its last messages.
function drawMessages(flights, places, { time, ended, state, clip }, taken) {
  const arrows = [], labels = [], links = new Map();
  const styled = (flight, ...content) => svg("g", { class: `message ${flight.lost ? "lost" : toneOf(flight.label)}`, style: flight.between_members && !toneOf(flight.label) ? hueOf(flight.label.detail) : "" }, ...content);
  for (const flight of flights.filter(each => each.from <= time)) {
    const [a, b] = routeOf(flight, places, state), key = `${flight.sender}>${flight.to}`;
    if (time < flight.until) {
      const place = between(a, b, flight.reach * (time - flight.from) / (flight.until - flight.from));
      arrows.push(styled(flight, segment(a, place, "")));
      labels.push(styled(flight, pill(place, [flight.label])));
    } else if (flight.reach === 1 || (isUp(state.actors[flight.to]) && !(flight.lost && flight.start === null))) links.set(key, [...links.get(key) || [], flight]);
  }
  const drawn = [...links.values()].map(sent => {
    const last = sent.at(-1), [a, b] = routeOf(last, places, state), tip = between(a, b, last.lost ? .36 : last.reach);
    const head = svg("path", { d: last.lost ? "M-6 -6L6 6M-6 6L6 -6" : "M-10 -5L0 0L-10 5Z", class: "head", transform: `rotate(${Math.atan2(b[1] - a[1], b[0] - a[0]) * 180 / Math.PI})` });
    arrows.push(svg("g", ended ? "" : "earlier", styled(last, segment(a, tip, ""), group(tip, "", head))));
    taken.push([...tip, 22, 22]);
    return { sent, last, a, tip };
  });
  const lines = clip.subject === "sides" ? 3 : links.size > 6 ? 1 : 2, labelled = new Set();
  for (const { sent, last, a, tip } of ended ? drawn : []) {
    const all = sent.filter(flight => flight.start !== null || flight === last)
      .map(flight => flight.lost ? { name: `${flight.label.name} is lost`, ok: false } : flight.label);
    const shown = all.filter((label, k) => !all.slice(k + 1).some(later => labelText(later) === labelText(label))).slice(-lines);
    // On a crowded stage, a message to several members has one label, and a lost one has only its cross.
    const key = `${last.sender} ${shown.map(labelText)}`;
    if (last.lost ? labelled.has(key) || links.size > 4 : labelled.has(key) && links.size > 5) continue;
    labelled.add(key);
    // A label that lies on another arrow seems to belong to it.
    const otherArrows = drawn.filter(other => other.last !== last).flatMap(other => Array.from({ length: 12 }, (_, k) => [...between(other.a, other.tip, k / 12), 5, 5]));
    const size = sizeOf(shown), place = freePlace(a, tip, size, [...taken, ...otherArrows], !links.has(`${last.to}>${last.sender}`));
    taken.push([...place, ...size]);
    labels.push(styled(last, pill(place, shown)));
  }
  return [arrows, labels];
}
