// Buckets, and their keys.

const BUCKET_PARTS = 64;
const BUCKET_PAGE = 100; // Keys.

// Bytes in quotes, so that commas and empty values can be seen.
const quoted = (bytes) => `"${shown(bytes).replaceAll('"', '\\"')}"`;

// A value of any type as text.
function bucketValue({ type = "", counter, flag, elements, siblings, fields } = {}) {
  const texts = (items = []) => items.map((each) => quoted(fromBase64(each)));
  if (type.endsWith("counter")) return counter ?? "0";
  if (type.endsWith("flag")) return String(flag ?? false);
  if (type.endsWith("set")) return `{${texts(elements).join(", ")}}`;
  if (type === "map") return `{${(fields ?? []).map((each) => `${texts([each.name])}: ${bucketValue(each.value)}`).join(", ")}}`;
  return siblings?.length > 1 ? `${siblings.length} siblings: ${texts(siblings).join(" | ")}` : texts(siblings).join("");
}

// The only value of a register is shown like that of a key, with its lines.
const wholeValue = (value) => (value.siblings?.length === 1 ? valueWithKind(fromBase64(value.siblings[0])) : element("pre", {}, bucketValue(value)));

// The keys from a position on. Keys are spread over the parts by their hash, so only each page is sorted.
async function bucketPage(name, part, after) {
  const pairs = [];
  for (let calls = 0; calls < BUCKET_PARTS && part < BUCKET_PARTS && pairs.length < BUCKET_PAGE; calls++) {
    const reply = await call("buckets/scan", { bucket: name, part, after, limit: BUCKET_PAGE });
    pairs.push(...reply.pairs ?? []);
    after = reply.next ?? "";
    if (!after) part++;
  }
  pairs.sort((a, b) => (fromBase64(a.key) < fromBase64(b.key) ? -1 : 1));
  return { pairs, next: part < BUCKET_PARTS && `${part}:${after}` };
}

// The URL has "=" and a key, or the position of a page.
async function bucket(place, _, __, name) {
  const [part, after = ""] = place.split(":");
  const lookUp = async (key) => ({ pairs: [{ key, ...await call("buckets/get", { bucket: name, key }) }].filter((each) => each.value) });
  const isOne = place.startsWith("=");
  const { pairs, next } = await (isOne ? lookUp(toBase64(place.slice(1))) : bucketPage(name, Number(part), after));
  const here = within("bucket", name);
  return [
    element("h2", {}, link("Buckets", "buckets"), element("span", { class: "faint" }, " › "), link(name, here)),
    nameField("Open a key", (text) => [here, `=${encode(text)}`]),
    table([
      ["Key", (each) => link(shown(fromBase64(each.key)), here, `=${fromBase64(each.key)}`)],
      ["Value", (each) => (isOne ? wholeValue(each.value) : element("pre", {}, shortened(bucketValue(each.value))))],
    ], pairs, isOne ? "This key does not exist." : place || next ? "This page has no keys." : "There are no keys."),
    next && element("p", {}, link("More", here, next)),
  ];
}

async function buckets() {
  const { buckets: found = [], replica = {} } = await call("buckets/list");
  const state = [
    ["writes kept for members that can't be reached", replica.hints],
    ["deletions that not all owners have confirmed", replica.tombstones],
    ["siblings in a register at most", replica.siblings],
  ].filter(([, count]) => Number(count ?? 0));
  return [
    element("h2", {}, "Buckets"),
    table([
      ["Name", (each) => link(each.name, within("bucket", each.name))],
      ["Type", (each) => each.type],
      ["Replicas", (each) => each.replicas, true],
      ["Read", (each) => each.read, true],
      ["Write", (each) => each.write, true],
      ["Durable write", (each) => each.durable_write, true],
    ], found, "There are none.", "cards"),
    found.length > 0 && element("p", { class: "faint" }, state.length
      ? `This member: ${state.map(([what, count]) => `${count} ${what}`).join("; ")}.` : "This member has nothing to hand over."),
  ];
}
