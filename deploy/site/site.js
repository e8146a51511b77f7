// Adds to mdBook's pages: a search for parts of names, and tables that fit a phone.

/* global document, window */

/**
 * @typedef {{ title: string, body: string }} Section
 * @typedef {{ ref: string, doc: Section }} Result
 * @typedef {{ documentStore: { docs: Record<string, Section> }, search(query: string, options: object): Result[] }} Index
 */

/**
 * mdBook finds only the beginnings of words, so `ping_interval` would miss `engine.ping_interval`. This adds the
 * sections that contain the query anywhere.
 * @param {Index} prototype
 */
function findPartsOfNames(prototype) {
  const search = prototype.search;
  prototype.search = function (query, options) {
    const results = search.call(this, query, options);
    const wanted = query.toLowerCase();
    if (wanted.length < 4) return results;
    const found = new Set(results.map(({ ref }) => ref));
    for (const [ref, doc] of Object.entries(this.documentStore.docs)) {
      const at = doc.body.toLowerCase().indexOf(wanted);
      // The preview of a result shows the start of its text.
      const body = doc.body.slice(doc.body.lastIndexOf(" ", at) + 1);
      if (at >= 0 && !found.has(ref)) results.push({ ref, doc: { ...doc, body } });
    }
    return results;
  };
}

/** A result leads to the heading of its section. In a long table, the match can be many screens below it. */
function showFirstMatch() {
  const heading = document.getElementById(decodeURIComponent(window.location.hash.slice(1)));
  if (!heading) return;
  const top = heading.getBoundingClientRect().top;
  const match = [...document.querySelectorAll("main mark")].find((mark) => mark.getBoundingClientRect().top >= top);
  if (match && match.getBoundingClientRect().bottom - top > window.innerHeight * 0.8) {
    match.scrollIntoView({ block: "center" });
  }
}

/**
 * Lets long names in a table break between their words. Those in the first column mostly stay whole.
 * @param {HTMLTableElement} table
 */
function allowBreaks(table) {
  for (const code of table.querySelectorAll("td code")) {
    const name = code.textContent ?? "";
    code.classList.toggle("flag", /^--[\w-]+$/.test(name));
    const longest = code.closest("td")?.cellIndex === 0 ? 28 : 14;
    // A child is the mark of a search.
    if (name.length <= longest || code.children.length > 0) continue;
    code.replaceChildren(...name.split(/(?<=[._:/,=])/).flatMap((part) => [part, document.createElement("wbr")]));
  }
}

/** Marks the tables that site.css shows as blocks on a narrow screen, and gives their cells the names of their columns. */
function prepareTables() {
  for (const table of document.querySelectorAll("table")) {
    const columns = [...table.rows[0].cells].map((cell) => cell.textContent ?? "");
    const cells = [...table.querySelectorAll("td")];
    const hasSentences = cells.some((cell) => (cell.textContent ?? "").length > 40);
    table.classList.toggle("stacked", hasSentences);
    if (columns.length > 3) allowBreaks(table);
    for (const cell of columns.length > 2 ? cells : []) {
      if (cell.cellIndex > 0 && columns[cell.cellIndex]) cell.dataset.column = columns[cell.cellIndex];
    }
  }
}

findPartsOfNames(Reflect.get(window, "elasticlunr").Index.prototype);
prepareTables();
window.addEventListener("load", () => document.fonts.ready.then(() => window.requestAnimationFrame(showFirstMatch)));
// mdBook searches when a key is released, which a paste by mouse or finger does not do.
document.getElementById("mdbook-searchbar")?.addEventListener("input", ({ target }) => target?.dispatchEvent(new Event("keyup")));
