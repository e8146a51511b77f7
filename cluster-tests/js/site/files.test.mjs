// The files of the site: their links, and the generated pages.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { FILES, MANUAL, SITE } from "./site.mjs";

/** The links are resolved as if the site were in this folder of a server. */
const BASE = "https://site.invalid/folder/";

/** @param {string} file */
const read = (file) => readFileSync(join(SITE, file), "utf8");

/** The ids of each page, and the addresses in its tags. */
const PAGES = new Map(
  FILES.filter((file) => file.endsWith(".html")).map((file) => {
    const html = read(file).replace(/(<script[^>]*>).*?<\/script>/gs, "$1");
    const ids = new Set([...html.matchAll(/<[^<>]*? id="?([^" >]+)/g)].map(([, id]) => id));
    // rustdoc copies the comments of other crates into this list, with links that work only there.
    const own = html.replace(/<div id="blanket-implementations-list">.*<\/main>/s, "");
    const links = [...own.matchAll(/<(\w+)(?: [^<>]*?)? (?:href|src)="([^"]*)"/g)].map(([, tag, link]) => ({ tag, link }));
    return [file, { ids, links }];
  }),
);

test("each link leads to a file and an anchor of the site, in whatever folder the site is", () => {
  const files = new Set(FILES);
  const broken = [];
  let checked = 0;
  for (const [file, { links }] of PAGES) {
    // rustdoc names a file in `trait.impl` for each trait, but writes it only if the trait has implementors.
    for (const { link } of links.filter(({ link }) => !/^[a-z]+:|\/trait\.impl\//.test(link))) {
      const url = new URL(link, BASE + file);
      const target = url.href.startsWith(BASE) ? decodeURIComponent(url.pathname.slice("/folder/".length)) : "";
      const ids = PAGES.get(target)?.ids;
      // In rustdoc's view of a source file, `#12-20` means these lines.
      const anchor = url.hash.slice(1).replace(/^(\d+)-\d+$/, "$1");
      const leads = files.has(target) && (!anchor || ids?.has(anchor) || ids?.has(decodeURIComponent(anchor)));
      if (!leads) broken.push(`${file}: ${link}`);
      checked += 1;
    }
  }
  assert.equal(broken.length, 0, [...new Set(broken)].join("\n"));
  assert.ok(checked > 1000, `only ${checked} links were found`);
});

test("no page loads a file from another server", () => {
  for (const [file, { links }] of PAGES) {
    const foreign = links.filter(({ tag, link }) => tag !== "a" && /^(https?:)?\/\//.test(link));
    assert.deepEqual(foreign, [], file);
  }
});

test("the navigation has each page of the manual", () => {
  const listed = PAGES.get("toc.html").links.filter(({ tag }) => tag === "a");
  assert.deepEqual(listed.map(({ link }) => link).sort(), [...MANUAL].sort());
});

test("the index of the search has the sections of the manual", () => {
  const index = read(FILES.find((file) => /^searchindex.*\.js$/.test(file)));
  assert.ok(index.includes('"docs/reference/configuration.html#'));
});

test("the reference of the HTTP API has each call, field and error code of openapi.json", () => {
  const api = JSON.parse(read("docs/openapi.json"));
  const names = Object.keys(api.paths);
  JSON.stringify(api.components.schemas, (key, value) => {
    if (key === "properties") names.push(...Object.keys(value));
    return value;
  });
  names.push(...api.components.schemas.Failure.properties.error.properties.code.enum);
  const page = read("docs/http-api.html");
  assert.deepEqual(
    names.filter((name) => !new RegExp(`[>. ]${name}</code>`).test(page)),
    [],
  );
});
