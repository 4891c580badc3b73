// Ranks sections by BM25, and guides above internals and decisions.
//
// This replaces Sphinx's search in the text, which needs every word of a question, and orders most pages by their names.
// Sphinx still parses the query, finds Python's names, and shows the results.

const FOLDER_WEIGHTS = { "decisions/": 0.4, "internals/": 0.6, "use/api/": 0.6, "reference/": 0.85 };
const HEADING_WEIGHT = 5; // A word in a heading counts as so many in the text.
const SATURATION = 1.5; // BM25's k1.
const LENGTH_EFFECT = 0.5; // BM25's b.
const MAX_SECTIONS = 20;
const BEST_SCORE = 30; // Sphinx gives the exact name of a class or method 16.

const stemmer = new Stemmer();
const stemCache = new Map();

function stems(text) {
  return splitQuery(text.toLowerCase()).map((word) => {
    if (!stemCache.has(word)) stemCache.set(word, stemmer.stemWord(word));
    return stemCache.get(word);
  });
}

function folderWeight(page) {
  return Object.entries(FOLDER_WEIGHTS).find(([folder]) => page.startsWith(folder))?.[1] ?? 1;
}

function scoredSections(terms) {
  const sections = SECTIONS.map((section) => ({
    ...section,
    words: stems(`${section.pageTitle} ${section.text}`),
    headingWords: stems(section.heading),
    score: 0,
  }));
  const meanLength = sections.reduce((sum, { words }) => sum + words.length, 0) / sections.length;
  for (const term of terms) {
    const matches = sections.filter(({ words, headingWords }) => words.includes(term) || headingWords.includes(term));
    const rarity = Math.log(1 + (sections.length - matches.length + 0.5) / (matches.length + 0.5));
    for (const section of matches) {
      const length = 1 - LENGTH_EFFECT + (LENGTH_EFFECT * section.words.length) / meanLength;
      const inText = section.words.filter((word) => word === term).length / length;
      const frequency = inText + (section.headingWords.includes(term) ? HEADING_WEIGHT : 0);
      section.score += (folderWeight(section.page) * rarity * frequency) / (frequency + SATURATION);
    }
  }
  return sections.filter(({ score }) => score > 0);
}

Search.performTermsSearch = (terms) => {
  const ranked = scoredSections(terms).sort((a, b) => b.score - a.score);
  return ranked.slice(0, MAX_SECTIONS).map(({ page, pageTitle, heading, anchor, score }) => {
    const title = anchor ? `${pageTitle} > ${heading}` : pageTitle;
    const file = Search._index.filenames[Search._index.docnames.indexOf(page)];
    return [page, title, anchor, null, (BEST_SCORE * score) / ranked[0].score, file, "text"];
  });
};

Scorer.title = 0; // The sections' scores include their headings.
