// Ranks sections by BM25, by their best passage, and by their heading.
// Guides come before internals and decisions.
//
// This replaces Sphinx's search in the text, which needs every word of a question, and orders most pages by their names.
// Sphinx still finds Python's names, and shows the results. section_search.py writes SECTIONS and SYNONYMS.

const PAGE_WEIGHTS = {
  "decisions/": 0.4,
  "internals/": 0.6,
  "use/api/": 0.65,
  "reference/commands": 0.7, // Its headings are single words, such as backup, which match a short query exactly.
  "reference/": 0.85,
  "start/coming_from": 1,
  "start/": 0.85,
};
const HEADING_WEIGHT = 4; // A word in a heading counts as so many in the text.
const SYNONYM_WEIGHT = 0.85; // A synonym gives this share of the word's own score.
const SATURATION = 1.5; // BM25's k1.
const LENGTH_EFFECT = 0.6; // BM25's b.
const HALF_SCORE_WORDS = 30; // A passage of this length scores half as much as a very short one.
const MAX_SYNONYM_WORDS = 3;
const MAX_SECTIONS = 20;
const BEST_SCORE = 40; // Sphinx gives the exact name of a class or method 16.

const stemmer = new Stemmer();
const stemCache = new Map();

function stem(word) {
  if (!stemCache.has(word)) stemCache.set(word, stemmer.stemWord(word));
  return stemCache.get(word);
}

// Splits names, too: leaseID, lease_id and lease-id have the same words.
function stems(text) {
  const spaced = text.replace(/(\p{Ll}{2})(\p{Lu})/gu, "$1 $2").toLowerCase();
  return (spaced.match(/[\p{L}\p{N}]+/gu) ?? []).map(stem);
}

// Words that make a question, but are not its subject. Some of Sphinx's stop words do matter: a node is down.
const FILLERS = `ability able actually anyone behavior behaviour best can clarification correctly difference doubt enough explain
  good help implement just know much ostraka particular plan please possible proper properly question really regarding right
  specific support understand use using versus vs want way will`;
const IGNORED = new Set(stems(`${[...stopwords].join(" ")} ${FILLERS}`));
for (const word of stems("all down no not once only same")) IGNORED.delete(word);

const MEANINGS = new Map(SYNONYMS.flatMap((line) => line.map((words) => [stems(words).join(" "), `=${line[0]}`])));

// Each term has its word, and the meaning that it shares with its synonyms. The longest synonym counts.
function termsOf(text) {
  const words = stems(text);
  const terms = [];
  for (let start = 0; start < words.length; ) {
    let end = Math.min(start + MAX_SYNONYM_WORDS, words.length);
    while (end > start + 1 && !MEANINGS.has(words.slice(start, end).join(" "))) end--;
    const word = words.slice(start, end).join(" ");
    if (MEANINGS.has(word) || !IGNORED.has(word)) terms.push({ word, meaning: MEANINGS.get(word) ?? word });
    start = end;
  }
  return terms;
}

function namesOf(terms) {
  return terms.flatMap(({ word, meaning }) => (word === meaning ? [word] : [word, meaning]));
}

function indexSections() {
  const texts = SECTIONS.map((section) => section.passages.map(termsOf));
  const meanLength = texts.flat(2).length / texts.length;
  return SECTIONS.map((section, number) => {
    const heading = termsOf(section.heading);
    const text = [...termsOf(section.pageTitle), ...texts[number].flat()];
    const frequencies = new Map();
    const count = (names, weight) => names.forEach((name) => frequencies.set(name, (frequencies.get(name) ?? 0) + weight));
    count(namesOf(text), 1 / (1 - LENGTH_EFFECT + (LENGTH_EFFECT * text.length) / meanLength));
    count(new Set(namesOf(heading)), HEADING_WEIGHT);
    const passages = [heading, ...texts[number]].map((terms) => ({
      names: new Set(namesOf([...heading, ...terms])),
      weight: HALF_SCORE_WORDS / (HALF_SCORE_WORDS + terms.length),
    }));
    const headingMeanings = new Set(heading.map(({ meaning }) => meaning));
    return { ...section, frequencies, passages, headingMeanings };
  });
}

const INDEX = indexSections();

// BM25's inverse document frequency.
function rarityOf(name) {
  const matches = INDEX.filter(({ frequencies }) => frequencies.has(name)).length;
  return Math.log(1 + (INDEX.length - matches + 0.5) / (matches + 0.5));
}

// `strengthOf` says how well a text has a word or a meaning, from 0 to 1.
function scoreOf(terms, strengthOf) {
  const strength = ({ word, meaning }) => Math.max(strengthOf(word), SYNONYM_WEIGHT * strengthOf(meaning));
  return terms.reduce((sum, term) => sum + term.weight * strength(term), 0);
}

// Dice's coefficient: 1 if a heading means the same as the query, and 0 if they share nothing.
function similarityOf(headingMeanings, terms) {
  const shared = terms.filter(({ meaning }) => headingMeanings.has(meaning));
  return (2 * shared.length) / (headingMeanings.size + terms.length);
}

// A long section has many words by chance. Its best passage shows whether they belong together.
function sectionScore({ page, frequencies, passages, headingMeanings }, terms) {
  const whole = scoreOf(terms, (name) => 1 - SATURATION / (SATURATION + (frequencies.get(name) ?? 0)));
  const best = Math.max(...passages.map(({ names, weight }) => scoreOf(terms, (name) => (names.has(name) ? weight : 0))));
  const similarity = similarityOf(headingMeanings, terms);
  const pageWeight = Object.entries(PAGE_WEIGHTS).find(([prefix]) => page.startsWith(prefix))?.[1] ?? 1;
  return pageWeight * (whole + best) * (1 + similarity);
}

function rankedSections(query) {
  const distinct = new Map(termsOf(query).map((term) => [term.meaning, term]));
  // The manual's subjects, such as leader, are frequent in it. Without the root, any rare verb would outweigh them.
  const terms = [...distinct.values()].map((term) => ({ ...term, weight: Math.sqrt(rarityOf(term.meaning)) }));
  const matching = INDEX.filter(({ frequencies }) => terms.some(({ meaning }) => frequencies.has(meaning)));
  const scored = matching.map((section) => ({ ...section, score: sectionScore(section, terms) }));
  return scored.sort((a, b) => b.score - a.score);
}

Search.performTermsSearch = () => {
  const ranked = rankedSections(new URLSearchParams(location.search).get("q"));
  return ranked.slice(0, MAX_SECTIONS).map(({ page, pageTitle, heading, anchor, score }) => {
    const title = anchor ? `${pageTitle} > ${heading}` : pageTitle;
    const file = Search._index.filenames[Search._index.docnames.indexOf(page)];
    return [page, title, anchor, null, (BEST_SCORE * score) / ranked[0].score, file, "text"];
  });
};

Scorer.title = 0; // The sections' scores include their headings.
