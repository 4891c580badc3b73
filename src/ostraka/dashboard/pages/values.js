// Values as readable text, and the difference between two texts.

const MAX_BINARY = 4096; // Bytes of binary data that are shown.
const MAX_COMPARED = 1000; // Lines in which the shortest difference is searched.
const MAX_CONTEXT = 20; // Equal lines that are shown before the first change, and after the last one.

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

const omitted = (count) => (count > 0 ? [["note", `… ${counted(count, "line")}`]] : []);
const marked = (kind, lines, limit = MAX_COMPARED) => [...lines.slice(0, limit).map((line) => [kind, line]), ...omitted(lines.length - limit)];

// The changes from lines `a` to lines `b`, as [kind, line]: a longest common subsequence remains.
function changes(a, b) {
  if (a.length * b.length > MAX_COMPARED ** 2) return [...marked("del", a), ...marked("ins", b)];
  const common = Array.from({ length: a.length + 1 }, () => new Uint32Array(b.length + 1));
  for (let i = a.length - 1; i >= 0; i--)
    for (let j = b.length - 1; j >= 0; j--)
      common[i][j] = a[i] === b[j] ? common[i + 1][j + 1] + 1 : Math.max(common[i + 1][j], common[i][j + 1]);
  const found = [];
  let i = 0, j = 0;
  while (i < a.length || j < b.length) {
    if (i < a.length && j < b.length && a[i] === b[j]) { found.push(["", a[i++]]); j++; }
    else if (j === b.length || (i < a.length && common[i + 1][j] >= common[i][j + 1])) found.push(["del", a[i++]]);
    else found.push(["ins", b[j++]]);
  }
  return found;
}

// Like `changes`, but without most of the equal lines at both ends.
function changesInContext(a, b) {
  const shorter = Math.min(a.length, b.length);
  let head = 0, tail = 0;
  while (head < shorter && a[head] === b[head]) head++;
  while (head + tail < shorter && a.at(-1 - tail) === b.at(-1 - tail)) tail++;
  return [
    ...marked("", a.slice(0, head).reverse(), MAX_CONTEXT).reverse(),
    ...changes(a.slice(head, a.length - tail), b.slice(head, b.length - tail)),
    ...marked("", a.slice(a.length - tail), MAX_CONTEXT),
  ];
}

// The lines of two values, with those that were removed or added. Different values always have such a line.
function difference(...values) {
  const isBinary = values.some((bytes) => decode(bytes) === null);
  let texts = values.map((bytes) => described(bytes)[1]);
  if (texts[0] === texts[1]) texts = values.map(decode); // JSON may differ only in its blanks.
  const lines = isBinary ? values.map(binaryLines) : texts.map((text) => text.split("\n"));
  return element("pre", {}, changesInContext(...lines).map(([kind, line]) => {
    if (kind === "note") return element("div", { class: "faint" }, line);
    const text = isBinary ? hexLine(line) : line;
    return kind ? element(kind, {}, visible(text, /(?<! ) +$/) || " ") : `${text}\n`;
  }));
}
