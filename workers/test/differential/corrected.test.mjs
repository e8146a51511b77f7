// Each corrected result has its line in the changelog, and the comparison with a release finds such results.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import * as fc from "fast-check";
import { path } from "../lib/cluster.mjs";
import { hasSources, releasedProgram } from "../lib/releases.mjs";
import { CORRECTED } from "./corrected.mjs";
import { programsWithChecks } from "./draw/checks.mjs";
import { setupOf } from "./setups.mjs";
import { Trial } from "./trial.mjs";

const SEED = 1;

for (const [name, { release, quote }] of Object.entries(CORRECTED)) {
  test(`the changelog states the correction ${name}`, () => {
    const sections = readFileSync(path("../CHANGELOG.md"), "utf8").split(/^## /m);
    const next = sections[sections.findIndex((section) => section.startsWith(`${release} `)) - 1];
    assert.ok(next?.includes(quote), `CHANGELOG.md does not say for the version after ${release}: ${quote}`);
  });
}

test("without its correction, drawn programs find the disconnect at a shutdown", async (t) => {
  const correction = CORRECTED.disconnectAtShutdown;
  if (!releasedProgram(t, correction.release) || !hasSources(t, correction.release)) return;
  t.mock.method(correction, "onRelease", (action) => action);
  const setup = setupOf(SEED, ["language=node", "system=moved", "routing=nearest", "recovery=off"]);
  const trial = new Trial(setup, correction.release);
  t.after(() => trial.stop());
  const options = { seed: SEED, numRuns: 60, plugins: [fc.unbiased()] };
  for (const program of await fc.sample(programsWithChecks(setup), options)) {
    const failure = await trial.run(program);
    if (failure) return assert.match(failure.report, /Before its exit.*disconnectSockets\(false\)\n\S.*:\n/);
  }
  assert.fail("no program has found a difference");
});
