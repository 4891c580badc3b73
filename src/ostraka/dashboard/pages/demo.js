// Buttons that inject faults. Only `ostraka demo` serves the calls behind them.

const isDemo = document.querySelector("meta[name=demo]") !== null;

async function inject(event, member, action) {
  const note = event.target.closest("section").querySelector("[role=alert]");
  const answer = await fetch("demo", { method: "POST", body: JSON.stringify({ member, do: action }) });
  if (answer.ok) dispatchEvent(new HashChangeEvent("hashchange"));
  else note.textContent = await answer.text();
}

// A row for each member; null if this is no demo.
async function faults() {
  if (!isDemo) return null;
  const { enabled, members, hot } = await (await fetch("demo")).json();
  const button = (member, action, text) =>
    element("button", { disabled: !enabled, "aria-label": `${text} ${member}`.trim(), onclick: (event) => inject(event, member, action) }, text);
  return element("section", { class: "faults" },
    element("strong", {}, "Inject faults"),
    element("p", { class: "faint" }, enabled
      ? "Writes continue while a majority of the members is running and connected. Disconnected members can still reach one another."
      : "The demo first kills the leader to show a failover. You can use the buttons after that."),
    members.map(({ name, killed, paused, cut, slow }) => element("div", {},
      element("span", {}, name, " ", element("span", { class: "bad" }, [killed && "killed", paused && "paused", cut && "disconnected", slow && "slow disk"].filter(Boolean).join(", "))),
      killed ? button(name, "restart", "Restart") : button(name, "kill", "Kill"),
      killed ? null : paused ? button(name, "continue", "Continue") : button(name, "pause", "Pause"),
      cut ? button(name, "heal", "Reconnect") : button(name, "cut", "Disconnect"),
      slow ? button(name, "fast", "Fast disk") : button(name, "slow", "Slow disk"))),
    hot !== null && element("div", {}, element("span", {}, "Keyspace orders"), hot ? button("", "cool", "Even load") : button("", "heat", "Hot range")),
    element("p", { class: "bad", role: "alert" }));
}
