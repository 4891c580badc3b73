// The heaviest callers, their denied calls and caps, and the last slow requests.

const MAX_SHOWN_SLOW_CALLS = 50;

const callerName = ({ kind, name }) => [element("span", { class: "faint" }, `${kind} `), shortened(name)];
const callTime = ({ time }) => (day(time) === day(Date.now() / 1000) ? clock(time) : day(time));
const failures = (number) => element("span", { class: number ? "bad" : "faint" }, rate(number));

function callersView() {
  const known = monitored("monitoring/callers");
  const title = heading("Callers", "in the last five seconds");
  if (!known.data) return [title, missing(known)];
  const { callers, caps, slow, denials = [] } = known.data;
  return [
    title,
    table([
      ["Caller", (each) => [callerName(each), each.kind === "user" && element("div", { class: "faint" }, each.address)]],
      ["Time", (each) => `${percent(each.time)} of ${each.node}`, true],
      ["Calls", (each) => rate(each.calls), true],
      ["Received", (each) => `${bytes(each.received)}/s`, true],
      ["Sent", (each) => `${bytes(each.sent)}/s`, true],
      ["Refused", (each) => failures(each.refused), true],
      ["Abandoned", (each) => failures(each.abandoned), true],
      ["Waiting", (each) => each.waiting, true],
      ["Connections", (each) => each.connections, true],
    ], callers, "There were no calls.", "cards pairs"),
    heading("Denied calls", "repeated ones, until an hour after the last"),
    table([
      ["Last denied", callTime],
      ["Count", (each) => each.count, true],
      ["Method", (each) => each.method],
      ["User", (each) => each.user],
      ["Address", (each) => each.address],
      ["Node", (each) => each.node],
      ["Keys", (each) => each.keys],
    ], denials, "No repeated denials were reported.", "cards pairs"),
    heading("Caps", withCode("`ostraka cap` changes them")),
    table([["Caller", callerName], ["Share of each node's time", (each) => `${each.percent} %`, true]], caps, "There are no caps."),
    heading("Slow requests", "a sample, the newest first"),
    table([
      ["Time", callTime],
      ["Took", (each) => duration(each.seconds), true],
      ["Method", (each) => each.method],
      ["Status", (each) => element("span", { class: each.status !== "OK" && "bad" }, each.status)],
      ["User", (each) => each.user],
      ["Address", (each) => each.address],
      ["Node", (each) => each.node],
      ["Keys", (each) => each.keys],
    ], slow.slice(0, MAX_SHOWN_SLOW_CALLS), "There were no slow requests.", "cards pairs"),
  ];
}
