// Each corrected result has its line in the changelog.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { path } from "../lib/cluster.mjs";
import { NEWEST_RELEASE } from "../lib/releases.mjs";
import { CORRECTED } from "./corrected.mjs";

test("the section after the last release in the changelog states each correction", () => {
  const changelog = readFileSync(path("../CHANGELOG.md"), "utf8");
  const [, newestSection] = changelog.split(/^## /m);
  assert.ok(
    changelog.includes(`\n| ${NEWEST_RELEASE} |`),
    `the table of releases in CHANGELOG.md lacks ${NEWEST_RELEASE}`,
  );
  for (const [name, { release, quote }] of Object.entries(CORRECTED)) {
    assert.equal(release, NEWEST_RELEASE, `no test runs that release any more, so delete the correction ${name}`);
    assert.ok(newestSection.includes(quote), `CHANGELOG.md does not say for the version after ${release}: ${quote}`);
  }
});
