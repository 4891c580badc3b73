// Fit the frame of each lab to the height that its page reports.
addEventListener("message", ({ source, data }) => {
  for (const frame of document.querySelectorAll("iframe.lab"))
    if (frame.contentWindow === source) frame.style.height = `${data.labHeight + 2}px`;
});
