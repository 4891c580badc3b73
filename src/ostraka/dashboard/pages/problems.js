// The problems of the cluster, each with its next step. All views begin with the worst ones.

const MAX_BRIEF = 3; // Maximum number of problems above a view. The view of the cluster shows all.

const name = (node) => node.name || node.id;
const sentence = (text) => text.replace(/^[a-z](?=[a-z]*[ :])/, (first) => first.toUpperCase());

const finding = (isOutage, what, next) => element("section", { class: `finding ${isOutage ? "outage" : "warning"}` },
  element("span", { class: "badge" }, isOutage ? "Outage" : "Warning"), element("div", {}, element("strong", {}, what), next && element("p", {}, next)));

// Show the problems above the view, and a summary in the header. `isLost`: the node of this page doesn't answer.
function showProblems(overview, isLost) {
  const found = overview.findings ?? [];
  const isBrief = /^#\/./.test(location.hash);
  const others = overview.members.filter((each) => each.id !== overview.member && each.is_member && each.health && /^https?:/.test(each.url));
  const content = element("div", {},
    isLost && finding(false, "This member doesn't answer, so the page shows old data",
      others.length > 0 && ["Open the page of another member: ", others.map((each) => [element("a", { href: `${each.url}/ui/` }, name(each)), " "])]),
    found.slice(0, isBrief ? MAX_BRIEF : Infinity).map((each) =>
      finding(each.outage, each.where.length ? `${each.where.join(", ")}: ${each.what}` : sentence(each.what), !isBrief && withCode(sentence(each.advice)))),
    isBrief && found.length > 0 && link(found.length > MAX_BRIEF ? `All ${found.length} problems, and what to do` : "What to do", ""));
  const place = document.getElementById("problems");
  if (place.textContent !== content.textContent) place.replaceChildren(content); // Otherwise screen readers repeat it.
  const isSettled = overview.members.length && overview.members.every(({ id, health, is_member }) =>
    (health ? (health.has_leader || !is_member) && Object.values(health.links).every(Boolean) : overview.members.some((each) => each.health?.links[id])));
  const health = document.getElementById("health");
  [health.className, health.textContent] = isLost ? ["faint", "No connection"] : found[0]?.outage ? ["bad", "Outage"]
    : found.length ? ["doubt", counted(found.length, "warning")] : isSettled ? ["good", "Healthy"] : ["faint", "Checking…"];
}
