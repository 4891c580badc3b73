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

async function grade(box) {
  const ask = async part => {
    const answer = await fetch(`${box.dataset.address}/${part}`).catch(() => null);
    if (!answer?.ok) throw new Error(answer ? await answer.text() : 'The server does not answer. Run "ostraka learn" again.');
    return answer.json();
  };
  try {
    box.className = "running";
    const number = await ask("start"), prints = document.getElementById("prints");
    while (box.className === "running") {
      await new Promise(resolve => setTimeout(resolve, POLL_INTERVAL));
      const progress = await ask(`progress?number=${number}`);
      for (const [element, text] of [[box, progress.report], [prints, progress.prints]])
        if (element.textContent !== text) element.textContent = text;  // Otherwise the reader's selection would be lost.
      prints.hidden = !progress.prints;
      if (progress.passed !== null) box.className = progress.passed ? "passed" : "failed";
    }
  } catch (error) {
    box.textContent = error.message;
    box.className = "failed";
  }
}
addEventListener("DOMContentLoaded", () => document.querySelectorAll("pre#grader").forEach(grade));
