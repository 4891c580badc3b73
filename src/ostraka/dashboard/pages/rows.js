// Collections and their rows. The member decodes them: see `rows.py`.

// The URL has the key at which the search for collections goes on.
async function collections(start, _, __, space) {
  const { names, next, ranges } = await post("collections", { start: toBase64(start) }, space);
  const isComplete = !start && !next && mayReadAll(ranges, "");
  return [
    heading(space ? `Collections of ${space}` : "Collections"),
    nameField("Open a collection", (text) => [within("rows", space), encode(text)]),
    table([["Name", (name) => link(shown(name), within("rows", space), name)]],
      names.map(fromBase64).sort(), isComplete ? `${space ? "This" : "The default"} keyspace has no collections.` : "No collection was found."),
    (start || next) && element("p", { class: "faint" }, "Only a part of the keys was searched. ",
      next && link("Search further", within("collections", space), fromBase64(next))),
    permissionNote(ranges, ""),
  ];
}

// A field for each part of a collection's key. Empty ones at the end match all rows.
function rowSearch(fields, values, pathOf) {
  const inputs = fields.map((field, place) => element("input", { "aria-label": field, placeholder: field, value: values[place] }));
  return element("form", { class: "row", onsubmit: (event) => {
    event.preventDefault();
    const typed = inputs.map((input) => input.value);
    location.hash = address(pathOf(typed.slice(0, typed.findLastIndex(Boolean) + 1)));
  } }, inputs, element("button", {}, "Search"));
}

// The URL has the name of the collection. After "@", which no name has, come the searched values and the start of the page.
async function rowsView(place, _, __, space) {
  const [name, query] = place.split("@");
  const search = new URLSearchParams(query);
  const values = search.getAll("key");
  const start = search.get("start") ?? "";
  const { fields, rows, next, error } = await post("rows", { name: toBase64(name), key: values, start }, space);
  const here = within("rows", space);
  const pathOf = (key, start = "") => [here, `${name}@${new URLSearchParams([...key.map((value) => ["key", value]), ["start", start]])}`];
  const isOne = values.length === fields.length;
  const content = ({ json }) => (json === null
    ? element("span", { class: "bad" }, "This row is no JSON object.") : element("pre", {}, isOne ? indented(json) : shortened(json)));
  return [
    element("h2", {}, link(space ? `Collections of ${space}` : "Collections", within("collections", space)),
      element("span", { class: "faint" }, " › "), link(shown(name), here, name)),
    fields.length > 0 && rowSearch(fields, values, pathOf),
    error ? element("p", { class: "bad" }, sentence(error)) : table([
      [fields.join(", "), (row) => link(visible(shortened(row.key), / {2,}/g), within("key", space), fromBase64(row.stored_key))],
      ["Row", content],
    ], rows, start ? "There are no further rows." : values.length ? "There is no such row." : "There are no rows.", "cards"),
    next && element("p", {}, link("More", ...pathOf(values, next))),
  ];
}

// In the tree of keys, a link from a collection's folder, or from one of its stored rows, to the decoded rows.
function rowsLink(keys, space) {
  const name = keys.map((key) => key.match(/^([^@]+)\/@(?:schema$|row\/)/)?.[1]).find(Boolean);
  return name && element("p", {}, link(`Show the rows of the collection ${shown(name)}`, within("rows", space), name));
}
