// The view of the cluster: its picture, its nodes, their charts, and the last events.

const MAX_RECENT_EVENTS = 8;

function nodeTable(now) {
  const note = (...text) => element("div", { class: "faint" }, ...text);
  const measured = (field, format, problem) => ({ health }) =>
    health?.sample?.[field] != null && element("span", { class: health[problem] && "troubled" }, format(health.sample[field]));
  const pair = (above, below) => (each) => [above(each), below(each) && note(below(each))];
  const state = ([text, kind]) => element("span", { class: `state ${kind}` }, text);
  return table([
    ["Node", (each) => [element("span", { class: `dot ${colourOf(each.name)}`, title: name(each) }, shortName(name(each))),
      element("span", { class: "faint" }, each.zone && ` · ${each.zone}`, each.id === now.member && " · this page"), note(each.url?.replace("http://", ""))]],
    ["State", (each) => [state(stateOf(each, now)), each.health?.replicas > 0 && note(`leads ${each.health.leaderships} of ${counted(each.health.replicas, "group")}`)]],
    ["Requests", pair(measured("requests", rate), measured("p99", (time) => `p99 ${duration(time)}`)), true],
    ["Disk sync", measured("sync", duration, "has_slow_disk"), true],
    ["Data", pair(measured("size", bytes), measured("free", (size) => `${bytes(size)} free`)), true],
    ["CPU, RAM", pair(measured("cpu", percent), measured("memory", bytes)), true],
    ["Watches", (each) => each.health?.watches, true],
  ], now.members, "This member doesn't know the cluster yet.", "cards");
}

function placementTable() {
  const names = [...new Set(monitored("nodes/list").data?.groups?.map((each) => each.keyspace))];
  const sum = (keyspace, field) => placedGroups(keyspace).reduce((total, each) => total + Number(each[field] ?? 0), 0);
  return names.length ? [heading("Sharded keyspaces", link("Groups and ranges", "keyspaces")), table([
    ["Keyspace", (each) => each],
    ["Replicas on", (each) => replicasOf(placedGroups(each))],
    ["Groups", (each) => placedGroups(each).length, true],
    ["Missing replicas", (each) => element("span", { class: sum(each, "missing") > 0 && "troubled" }, sum(each, "missing")), true],
    ["Data", (each) => bytes(sum(each, "bytes")), true],
  ], names, "", "cards")] : [];
}

function lastBackup({ members }) {
  const time = Math.max(0, ...members.map((each) => each.health?.last_backup ?? 0));
  return time ? `last backup ${day(time) === day(Date.now() / 1000) ? "today" : day(time)}, ${clock(time)}` : "no scheduled backup";
}

async function cluster(_, now) {
  const buttons = await faults();
  if (!now) return [element("p", { class: "faint" }, "Asking all members…"), buttons];
  const leader = leaderOf(now);
  const members = now.members.filter((each) => each.is_member).length;
  const size = counted(members, "member") + (members < now.members.length ? ` and ${counted(now.members.length - members, "data node")}` : "");
  const known = monitored("monitoring/events");
  return [
    heading(leader ? `${shortName(name(leader))} leads ${size}` : size, leader?.health && `term ${leader.health.term} · `, `revision ${newest()} · ${lastBackup(now)}`),
    element("div", { class: "nodes" }, picture(now), nodeTable(now)),
    buttons,
    ...placementTable(),
    ...charts(),
    heading("Recent events", link("All events", "events")),
    known.data ? timeLine(known.data, MAX_RECENT_EVENTS) : missing(known),
  ];
}
