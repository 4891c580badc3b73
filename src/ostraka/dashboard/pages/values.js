// Values as readable text, and the difference between two texts.

const MAX_BINARY = 4096; // Bytes of binary data that are shown.
const MAX_EDITS = 2000; // Removed and added lines up to which the shortest difference is searched.
const MAX_RUN = 1000; // Removed or added lines in a row that are shown.
const MAX_CONTEXT = 20; // Equal lines that are shown before a change, and after it.
const MAX_DIFFERENCE = 5000; // Lines of a difference that are shown.

// JSON with a line for each item. The text of each item is kept, because a browser would round large numbers.
function indented(text) {
  const tokens = text.match(/"(?:[^"\\]|\\.)*"|[{}[\],:]|[^\s{}[\],:"]+/g);
  let depth = 0;
  const line = () => `\n${"  ".repeat(depth)}`;
  return tokens.map((token, place) => {
    if (token === ":") return ": ";
    if (token === ",") return `,${line()}`;
    if (token === "{" || token === "[") {
      if ("}]".includes(tokens[place + 1])) return token;
      depth++;
      return token + line();
    }
    if (token !== "}" && token !== "]") return token;
    if ("{[".includes(tokens[place - 1])) return token;
    depth--;
    return line() + token;
  }).join("");
}

const binaryLines = (bytes) => bytes.match(/[^]{1,16}/g) ?? [];
const hexLine = (line) => [...line].map((each) => hexOf(each)).join(" ");

// The kind of a value, and its readable text.
function described(bytes) {
  if (!bytes) return ["an empty value", ""];
  const text = decode(bytes);
  if (text === null)
    return ["binary data", binaryLines(bytes.slice(0, MAX_BINARY)).map(hexLine).join("\n") + (bytes.length > MAX_BINARY ? "\n…" : "")];
  try {
    const value = JSON.parse(text);
    if (typeof value === "object" && value) return ["JSON", indented(text)];
    if (typeof value === "number") return ["a number", text];
  } catch { /* It is other text. */ }
  return ["text", text];
}

// The text of a value, below its kind.
function valueWithKind(bytes, ...remarks) {
  const [kind, text] = described(bytes);
  return [element("p", { class: "faint" }, kind, remarks), element("pre", {}, text)];
}

// The positions [i, j] of the lines that remain from `a` to `b`. If `isShortest` is false, the search has ended early.
// Myers, "An O(ND) Difference Algorithm and Its Variations", 1986.
function commonLines(a, b) {
  // Most changed lines exist on only one side. Without them, the search needs few edits.
  const alsoIn = (lines, others) => [...lines.keys()].filter((place) => others.has(lines[place]));
  const [inA, inB] = [alsoIn(a, new Set(b)), alsoIn(b, new Set(a))];
  function follow(x, y, previous) { // A path ends with `equal` equal lines, before the positions x and y.
    let equal = 0;
    while (x + equal < inA.length && y + equal < inB.length && a[inA[x + equal]] === b[inB[y + equal]]) equal++;
    return { x: x + equal, y: y + equal, equal, previous };
  }
  const remaining = ({ x, y }) => Math.max(0, inA.length - x) + Math.max(0, inB.length - y);
  let paths = [follow(0, 0, null)]; // For each number of removals, the path that gets furthest.
  while (paths.length <= MAX_EDITS && paths.every(remaining))
    paths = [...paths, null].map((adding, removals, shorter) => {
      const removing = shorter[removals - 1];
      return !removing || adding?.x > removing.x ? follow(adding.x, adding.y + 1, adding) : follow(removing.x + 1, removing.y, removing);
    });
  const best = paths.reduce((one, other) => (remaining(other) < remaining(one) ? other : one));
  const positions = [];
  for (let path = best; path; path = path.previous)
    for (let back = 1; back <= path.equal; back++) positions.push([inA[path.x - back], inB[path.y - back]]);
  return { positions: positions.reverse(), isShortest: !remaining(best) };
}

const omitted = (count, kind) => (count > 0 ? [["note", `… ${counted(count, `${kind} line`)}`]] : []);
const marked = (kind, lines) => lines.map((line) => [kind, line]);
const changedRun = (kind, word, lines) => [...marked(kind, lines.slice(0, MAX_RUN)), ...omitted(lines.length - MAX_RUN, `more ${word}`)];

// Equal lines: `head` of them at the beginning, and `tail` at the end.
const equalRun = (lines, head, tail) => (lines.length <= head + tail ? marked("", lines)
  : [...marked("", lines.slice(0, head)), ...omitted(lines.length - head - tail, "equal"), ...marked("", lines.slice(lines.length - tail))]);

// The changes from lines `a` to lines `b` with their context, as [kind, line]. A note stands for all that is left out.
function changes(a, b) {
  const { positions, isShortest } = commonLines(a, b);
  const rows = isShortest ? [] : [["note", "The values differ too much to compare all lines. Some that are marked may be unchanged."]];
  let i = 0, j = 0, equal = [], head = 0;
  for (const [nextI, nextJ] of [...positions, [a.length, b.length]]) {
    if (nextI > i || nextJ > j) {
      if (rows.length >= MAX_DIFFERENCE) return [...rows, ["note", "Further changes are not shown."]];
      rows.push(...equalRun(equal, head, MAX_CONTEXT));
      rows.push(...changedRun("del", "removed", a.slice(i, nextI)), ...changedRun("ins", "added", b.slice(j, nextJ)));
      equal = [];
      head = MAX_CONTEXT;
    }
    if (nextI < a.length) equal.push(a[nextI]);
    [i, j] = [nextI + 1, nextJ + 1];
  }
  return [...rows, ...equalRun(equal, MAX_CONTEXT, 0)];
}

// A line with escapes for its invisible characters. A frame tells them from the same letters in the text.
const withEscapes = (line) => line.split(INVISIBLE).map((part, place, parts) => (place % 2
  ? element("span", { class: "escape" }, visible(part, / /)) : place === parts.length - 1 ? visible(part, /(?<! ) +$/) : part));

// The lines of two values, with those that were removed or added. Different values always have such a line.
function difference(...values) {
  const isBinary = values.some((bytes) => decode(bytes) === null);
  let texts = values.map((bytes) => described(bytes)[1]);
  if (texts[0] === texts[1]) texts = values.map(decode); // JSON may differ only in its blanks.
  const lines = isBinary ? values.map(binaryLines) : texts.map((text) => text.split("\n"));
  return element("pre", {}, changes(...lines).map(([kind, line]) => {
    if (kind === "note") return element("div", { class: "faint" }, line);
    const text = isBinary ? hexLine(line) : line;
    return kind ? element(kind, {}, text ? withEscapes(text) : " ") : `${text}\n`;
  }));
}
