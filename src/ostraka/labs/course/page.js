// Fits the frames of the labs to their pages, lets the lessons' links control them, and shows the grader's output as it grows.
const POLL_INTERVAL = 500;  // Milliseconds.

// A frame reports its height only once. So this script stands in the head, before each frame.
addEventListener("message", ({ source, data }) => {
  for (const frame of document.querySelectorAll(".lab iframe"))
    if (frame.contentWindow === source) frame.style.height = `${data.labHeight + 2}px`;
});

// A link such as [Try it](labs.md "step 6") or [Break it](labs.md "exercise two-votes") controls the nearest lab.
addEventListener("click", event => {
  const link = event.target.closest('a[href$="/labs.md"][title]');
  if (!link) return;
  event.preventDefault();
  const { top } = link.getBoundingClientRect(), [kind, name] = link.title.split(" ");
  const distance = box => Math.max(box.top - top, top - box.bottom);
  const [frame] = [...document.querySelectorAll(".lab iframe")].sort((a, b) => distance(a.getBoundingClientRect()) - distance(b.getBoundingClientRect()));
  const show = () => frame.contentWindow.readUrl?.(kind === "step" ? `#/${name}` : `#${name}/1`);
  if (frame.contentWindow.readUrl) show(); else frame.addEventListener("load", show, { once: true });
  frame.scrollIntoView();
  frame.focus({ preventScroll: true });
});

const element = (tag, ...content) => {
  const made = document.createElement(tag);
  made.append(...content);
  return made;
};
const withCode = text => text.split(/`([^`\n]+)`/).map((part, k) => k % 2 ? element("code", part) : part);

// If a lab can't start, the server answers with the reason, as plain text. That takes the place of the frame.
document.addEventListener("load", ({ target: frame }) => {
  const page = frame.contentDocument;
  if (page?.contentType !== "text/plain") return;
  frame.style.height = 0;
  frame.after(element("p", ...withCode(page.body.textContent)));
}, { capture: true });

async function grade(box) {
  const ask = async part => {
    const answer = await fetch(`${box.dataset.address}/${part}`).catch(() => null);
    if (!answer?.ok) throw new Error(answer ? await answer.text() : 'The server does not answer. Run "ostraka learn" again.');
    return answer.json();
  };
  // The box has its previous height until the verdict. Otherwise a reload would restore the reader's place too far down.
  box.style.minHeight = history.state?.graderHeight ?? "";
  try {
    box.className = "running";
    const number = await ask("start"), prints = document.getElementById("prints");
    let shown = { report: "", prints: "" };
    while (box.className === "running") {
      await new Promise(resolve => setTimeout(resolve, POLL_INTERVAL));
      const progress = await ask(`progress?number=${number}`);
      // Only what has changed is replaced. Otherwise the reader's selection would be lost.
      if (progress.report !== shown.report) box.replaceChildren(...withCode(progress.report));
      if (progress.prints !== shown.prints) prints.textContent = progress.prints;
      shown = progress;
      prints.hidden = !progress.prints;
      if (progress.passed !== null) box.className = progress.passed ? "passed" : "failed";
    }
  } catch (error) {
    box.replaceChildren(...withCode(error.message));
    box.className = "failed";
  }
  box.style.minHeight = "";
  history.replaceState({ graderHeight: `${box.offsetHeight}px` }, "");
}
addEventListener("DOMContentLoaded", () => document.querySelectorAll("pre#grader").forEach(grade));
