// Each allowed difference has its line in the manual.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { path } from "../lib/cluster.mjs";
import { ALLOWED } from "./allowed.mjs";

const anchorOf = (section) =>
  /^#+ (.*)/
    .exec(section)[1]
    .toLowerCase()
    .replace(/[^\w -]/g, "")
    .replaceAll(" ", "-");

for (const [name, { link, quote }] of Object.entries(ALLOWED)) {
  test(`the manual states the difference ${name}`, () => {
    const [page, anchor] = link.split("#");
    const sections = readFileSync(path(`../docs/${page}`), "utf8").split(/^(?=##+ )/m);
    const section = sections.find((text) => anchorOf(text) === anchor);
    assert.ok(section, `docs/${link} does not exist`);
    assert.ok(section.replaceAll("\n", " ").includes(quote), `docs/${link} does not say: ${quote}`);
  });
}
