// What the seeds of CI cover. A new kind of fault changes what each seed draws.

import assert from "node:assert/strict";
import { test } from "node:test";
import { KINDS } from "./faults.mjs";
import { plan } from "./round.mjs";
import { SHORT } from "./rounds.mjs";

test("the short rounds draw each kind of fault", () => {
  const drawn = Object.entries(SHORT).flatMap(([name, { seed, count }]) => {
    const { faults } = plan(name, seed);
    return Array.from({ length: count }, () => faults.next().value.kind);
  });
  assert.deepEqual(new Set(drawn), new Set(Object.keys(KINDS)));
});
