// The view of the cluster: its picture, its nodes, their charts, and the last events.

const MAX_RECENT_EVENTS = 8;

function nodeTable(now) {
  const note = (...text) => element("div", { class: "faint" }, ...text);
  const measured = (field, format, problem) => ({ health }) =>
    health?.sample?.[field] != null && element("span", { class: health[problem] && "troubled" }, format(health.sample[field]));
  const state = ([text, kind]) => element("span", { class: `state ${kind}` }, text);
  return table([
    ["Node", (each) => [element("span", { class: `dot ${colourOf(each.name)}` }, name(each)),
      element("span", { class: "faint" }, each.zone && ` · ${each.zone}`, each.id === now.member && " · this page"), note(each.url)]],
    ["State", (each) => [state(stateOf(each, now)), each.health?.replicas > 0 && note(`leads ${each.health.leaderships} of ${counted(each.health.replicas, "group")}`)]],
    ["Requests", measured("requests", rate), true],
    ["Disk sync", measured("sync", duration, "has_slow_disk"), true],
    ["Data", measured("size", bytes), true],
    ["Watches", (each) => each.health?.watches, true],
  ], now.members, "This member doesn't know the cluster yet.", "cards");
}

async function cluster(_, now) {
  const buttons = await faults();
  if (!now) return [element("p", { class: "faint" }, "Asking all members…"), buttons];
  const leader = leaderOf(now);
  const members = now.members.filter((each) => each.is_member).length;
  const size = counted(members, "member") + (members < now.members.length ? ` and ${counted(now.members.length - members, "data node")}` : "");
  const known = monitored("monitoring/events");
  return [
    heading(leader ? `${name(leader)} leads ${size}` : size, leader?.health && `term ${leader.health.term} · `, `revision ${newest()}`),
    element("div", { class: "nodes" }, picture(now), nodeTable(now)),
    buttons,
    ...charts(),
    heading("Recent events", link("All events", "events")),
    known.data ? timeLine(known.data, MAX_RECENT_EVENTS) : missing(known),
  ];
}
