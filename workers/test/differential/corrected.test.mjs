// Each corrected result has its line in the changelog, and the comparison with a release finds such results.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import fc from "fast-check";
import { path } from "../lib/cluster.mjs";
import { hasSources, isSelected, releasedProgram } from "../lib/releases.mjs";
import { differences } from "./compare.mjs";
import { CORRECTED, corrected, withCorrections } from "./corrected.mjs";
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

if (isSelected("0.1.6"))
  test("with 0.1.5 as the reference, drawn programs find the fetches and the greetings that 0.1.6 broke", findsBreaks);

async function findsBreaks(t) {
  const versions = { release: "0.1.5", tested: "0.1.6" };
  for (const version of Object.values(versions)) if (!releasedProgram(t, version) || !hasSources(t, version)) return;
  const setup = setupOf(SEED, ["language=node", "system=moved", "compatibility=0.1.5", "recovery=checked"]);
  const trial = new Trial(setup, versions);
  t.after(() => trial.stop());
  await trial.start();

  /** Whether the correction of 0.1.6's result removes a difference of the last step. */
  function explains(correction) {
    const { actions, observations } = trial.lastStep;
    const expected = corrected(observations[0], actions, versions.release);
    const count = (actual) => differences(expected, actual, setup, Object.values(versions)).length;
    return count(withCorrections(observations[1], actions, [correction])) < count(observations[1]);
  }

  const missing = new Set(["fetchDuringCheck", "greetingBeforeMissedPackets"]);
  for (const program of fc.sample(programsWithChecks(setup), { seed: SEED, numRuns: 60, unbiased: true })) {
    if (!(await trial.run(program))) continue;
    for (const name of missing) if (explains(CORRECTED[name])) missing.delete(name);
    if (missing.size === 0) break;
  }
  assert.deepEqual([...missing], []);
}
