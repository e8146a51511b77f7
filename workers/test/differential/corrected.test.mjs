// Each corrected result has its line in the changelog.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { path } from "../lib/cluster.mjs";
import { NEWEST_RELEASE } from "../lib/releases.mjs";
import { CORRECTED } from "./corrected.mjs";

test("the section after the last release in the changelog states each correction", () => {
  const sections = readFileSync(path("../CHANGELOG.md"), "utf8").split(/^## /m);
  const at = sections.findIndex((section) => section.startsWith(`${NEWEST_RELEASE} `));
  assert.ok(at > 0, `CHANGELOG.md has no section for ${NEWEST_RELEASE}`);
  for (const [name, { release, quote }] of Object.entries(CORRECTED)) {
    assert.equal(release, NEWEST_RELEASE, `no test runs that release any more, so delete the correction ${name}`);
    assert.ok(sections[at - 1].includes(quote), `CHANGELOG.md does not say for the version after ${release}: ${quote}`);
  }
});
