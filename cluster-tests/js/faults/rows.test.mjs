// What the rows cover. This needs no cluster.

import assert from "node:assert/strict";
import { test } from "node:test";
import { COMBINATIONS, OVERLOAD_ROWS, pairsOf } from "./overload/rows.mjs";
import { ROWS, rowsOfRelease } from "./rows.mjs";

const culpritsOf = (name) => ROWS.find((row) => row.name === name).culprits.join("");

test("each row has a name of its own", () => {
  assert.equal(new Set(ROWS.map(({ name }) => name)).size, ROWS.length);
});

test("the rows and their mirror images have all 63 sets of directions, with each rule", () => {
  const mirror = (direction) => direction.replace(/[AB]/g, (role) => (role === "A" ? "B" : "A"));
  for (const rule of ["dropped", "refused"]) {
    const sets = ROWS.filter(({ name }) => name.startsWith(`placed/${rule}-`)).map(({ fault }) => fault.parts);
    const images = sets.flatMap((set) => [set, set.map(mirror)]).map((set) => set.toSorted().join());
    assert.equal(sets.length, 35);
    assert.equal(new Set(images).size, 63);
  }
});

test("the overload rows have each pair of choices, and are far fewer than the combinations", () => {
  const drawn = new Set(OVERLOAD_ROWS.flatMap(pairsOf));
  assert.deepEqual(
    COMBINATIONS.flatMap(pairsOf).filter((pair) => !drawn.has(pair)),
    [],
  );
  assert.ok(OVERLOAD_ROWS.length < COMBINATIONS.length / 10);
});

test("each release has 17 rows, and ten releases in a row have all rows", () => {
  const turns = Array.from({ length: 10 }, (_, at) => rowsOfRelease(7 + at).map(({ name }) => name));
  for (const names of turns) assert.equal(new Set(names).size, 17);
  assert.equal(new Set(turns.flat()).size, ROWS.length);
});

test("a kill cures a fault only if the node has a part in all of it", () => {
  assert.equal(culpritsOf("placed/dropped-AB-BA"), "AB");
  assert.equal(culpritsOf("placed/dropped-AL-BL"), "L");
  assert.equal(culpritsOf("placed/dropped-LA-BL-AB"), "");
  assert.equal(culpritsOf("placed/hung-disk-A"), "A");
  assert.equal(culpritsOf("webhook/pause-LAB"), "");
});

test("each language, handover and HAProxy meets each kind of fault", () => {
  const choicesOf = ({ setup }) => [...setup.languages, setup.handover, setup.haproxy];
  for (const kind of ["links", "syncs", "workerLink"]) {
    const rows = ROWS.filter(({ fault, culprits }) => fault.kind === kind && culprits.length > 0);
    assert.deepEqual(new Set(rows.flatMap(choicesOf)), new Set(ROWS.flatMap(choicesOf)), kind);
  }
});
