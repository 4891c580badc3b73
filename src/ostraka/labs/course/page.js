// Fits the frames of the labs to their pages, and shows the grader's output as it grows.
const POLL_INTERVAL = 500;  // Milliseconds.

// A frame reports its height only once. So this script stands in the head, before each frame.
addEventListener("message", ({ source, data }) => {
  for (const frame of document.querySelectorAll(".lab iframe"))
    if (frame.contentWindow === source) frame.style.height = `${data.labHeight + 2}px`;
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
