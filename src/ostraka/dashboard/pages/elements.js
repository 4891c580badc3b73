// Elements of the page. Text is always added as text, never as markup.

const MAX_SHORT_TEXT = 300; // Characters of a value in a list.

const element = (name, ...content) => filled(document.createElement(name), ...content);
const shape = (name, ...content) => filled(document.createElementNS("http://www.w3.org/2000/svg", name), ...content);

function filled(made, attributes = {}, ...children) {
  for (const [key, value] of Object.entries(attributes)) {
    if (key.startsWith("on")) made.addEventListener(key.slice(2), value);
    else if (value !== false && value != null) made.setAttribute(key, value === true ? "" : value);
  }
  for (const child of children.flat(Infinity)) if (child != null && child !== false) made.append(child);
  return made;
}

// A table. Each column is [title, function of a row, true for numbers]. With the kind "cards", a phone shows each row as
// a card, where each cell has its title. "cards pairs": the second cell shares a line with the others.
function table(columns, rows, empty, kind = "") {
  if (!rows.length) return element("p", { class: "faint" }, empty);
  const cell = (name, text, number, title) => element(name, { class: number && "number", "data-title": title }, text);
  return element("div", { class: `scroll ${kind}` }, element("table", {},
    element("thead", {}, element("tr", {}, columns.map(([title, , number]) => cell("th", title, number)))),
    element("tbody", {}, rows.map((row) => element("tr", {}, columns.map(([title, show, number]) => cell("td", show(row) ?? "", number, title)))))));
}

const address = (path) => `#/${path.map(encodeURIComponent).join("/")}`;
const link = (text, ...path) => element("a", { href: address(path) }, text);
const within = (view, space) => (space ? `${view}@${space}` : view); // A view of a keyspace or bucket, in a URL.
const heading = (text, ...beside) => element("div", { class: "heading" }, element("h2", {}, text), element("span", { class: "faint" }, beside));

// A field for a name, which opens the view at `pathOf(name)`.
const nameField = (label, pathOf, value = "") => element("form", { class: "row", onsubmit: (event) => {
  event.preventDefault();
  location.hash = address(pathOf(event.target.elements.name.value));
} }, element("input", { name: "name", "aria-label": label, placeholder: label, value }), element("button", {}, "Open"));

// Our own text, in which flags and `commands` are not broken at the end of a line.
const withCode = (text) => text.split(/(`[^`]+`|--[\w-]+)/).map((part, place) => (place % 2 ? element("code", {}, part.replaceAll("`", "")) : part));

const shortened = (text) => (text.length > MAX_SHORT_TEXT ? `${text.slice(0, MAX_SHORT_TEXT)}…` : text);
const counted = (number, noun) => `${number} ${noun}${number === 1 ? "" : "s"}`;
const rounded = (number) => Number(number.toFixed(number < 10 ? 1 : 0));
const rate = (number) => `${rounded(number)}/s`;
const percent = (share) => `${Math.round(100 * share)} %`;
const duration = (seconds) => (seconds < 1 ? `${rounded(1000 * seconds)} ms` : `${rounded(seconds)} s`);

function bytes(number) {
  const units = ["B", "kB", "MB", "GB", "TB"];
  const power = Math.min(units.length - 1, Math.floor(Math.log10(Math.max(1, number)) / 3));
  return `${(number / 1000 ** power).toFixed(power && number / 1000 ** power < 10 ? 1 : 0)} ${units[power]}`;
}
