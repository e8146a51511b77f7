// The Node.js worker saves `socket.data` so that each value returns as it was, or its key is missing.

import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { test } from "node:test";
import * as fc from "fast-check";
import { printedWarnings } from "../lib/printed-warnings.mjs";

const require = createRequire(import.meta.url);
const { SavedData, takeNotes } = require("../../node/lib/data/saved-data.js");
const { Encoder } = require("../../node/lib/data/typed-values.js");

const rulesOf = (maxDataBytes = 2000) => ({ maxDataBytes, hasRecovery: true });

/** What the next worker makes of a text, and what `fetchSockets()` shows. */
function read(text, rules = rulesOf()) {
  const [restored, fetched] = [JSON.parse(text), JSON.parse(text)];
  takeNotes(fetched);
  const saved = new SavedData(restored, rules, takeNotes(restored)?.types);
  return { restored, fetched, saved };
}

function roundTrip(data, rules = rulesOf()) {
  const saved = new SavedData({}, rules);
  saved.addNotes({ connection: "c1" });
  const text = saved.update(data);
  assert.ok(Buffer.byteLength(text) <= rules.maxDataBytes);
  assert.equal(saved.isOutdated, false);
  assert.equal(saved.update(data), undefined);
  return read(text, rules);
}

const { value } = fc.letrec((tie) => ({
  value: fc.oneof(
    { maxDepth: 4 },
    fc.constantFrom(1, -1.5, "text", "\ud83d", null, true, NaN, Infinity, 2n ** 70n),
    fc.date({ noInvalidDate: true }),
    fc.uint8Array({ maxLength: 3 }).map((bytes) => Buffer.from(bytes)),
    fc.array(tie("value"), { maxLength: 3 }),
    fc.array(tie("value"), { maxLength: 3 }).map((items) => new Set(items)),
    fc.array(fc.tuple(tie("value"), tie("value")), { maxLength: 2 }).map((pairs) => new Map(pairs)),
    fc.dictionary(fc.constantFrom("a", "0", "type", "constructor"), tie("value"), { noNullPrototype: true }),
  ),
}));
const data = fc.dictionary(fc.constantFrom("x", "y", "z"), value, { noNullPrototype: true });
const asJson = (object) =>
  JSON.parse(JSON.stringify(object, (_, item) => (typeof item === "bigint" ? `${item}` : item)));

test("typed values return at any depth, and other readers see JSON", async () => {
  const property = (drawn) => {
    const { restored, fetched } = roundTrip(drawn, rulesOf(100_000));
    assert.deepEqual(restored, drawn);
    assert.deepEqual(fetched, asJson(drawn));
  };
  await fc.assert(fc.property(data, property), { numRuns: 300 });
});

test("data whose JSON fits is saved, and each key returns whole or is missing", async (t) => {
  printedWarnings(t);
  const property = (drawn, spare) => {
    const limit = Buffer.byteLength(JSON.stringify(asJson(drawn))) + spare;
    for (const [key, item] of Object.entries(roundTrip(drawn, rulesOf(limit)).restored))
      assert.deepEqual(item, drawn[key]);
    const plain = asJson(drawn);
    assert.deepEqual(roundTrip(plain, rulesOf(limit)).restored, plain);
  };
  await fc.assert(fc.property(data, fc.nat(200), property), { numRuns: 300 });
});

test("a change inside a Set is saved, although its JSON stays", () => {
  const rules = rulesOf();
  const { restored, saved } = roundTrip({ rooms: new Set(["a"]) }, rules);
  assert.equal(saved.update(restored), undefined);
  restored.rooms.add("b");
  assert.deepEqual(read(saved.update(restored)).restored, { rooms: new Set(["a", "b"]) });
  assert.deepEqual(read(saved.update({ rooms: {} })).restored, { rooms: {} });
});

test("a collection that cannot return is missing, and so is the rest of its key", (t) => {
  printedWarnings(t);
  const timer = setTimeout(() => {}, 60_000);
  t.after(() => clearTimeout(timer));
  const circular = new Set();
  circular.add(circular);
  const large = new Set(["x".repeat(1990)]);
  for (const lost of [
    large,
    new Map([[1, Buffer.alloc(2 ** 20)]]),
    new Set([() => {}]),
    new Map([[1, timer]]),
    circular,
  ]) {
    const given = { role: "guest", lost, user: { id: 7, lost }, small: new Set([1]) };
    const { restored, fetched } = roundTrip(given);
    assert.deepEqual(restored, { role: "guest", small: new Set([1]) });
    assert.deepEqual(fetched, { role: "guest", lost: {}, user: { id: 7, lost: {} }, small: {} });
  }
});

test("an unsavable key holds no other key back, and one warning names it", (t) => {
  const warnings = printedWarnings(t);
  const timer = setInterval(() => {}, 60_000);
  t.after(() => clearInterval(timer));
  const circle = {};
  circle.self = circle;
  const failing = {
    get name() {
      throw new Error("no connection");
    },
  };
  for (const unsavable of [timer, { timer }, circle, failing]) {
    const saved = new SavedData({}, rulesOf());
    saved.update({ role: "admin", feed: new Set([1]) });
    for (const role of ["member", "guest"])
      assert.deepEqual(read(saved.update({ role, feed: unsavable })).restored, { role });
    assert.equal(saved.isOutdated, false);
  }
  assert.equal(warnings.length, 1);
  assert.match(warnings[0], /socket.data\["feed"\] is not saved/);
});

test("an instance returns as its fields, and with recovery one warning says so", (t) => {
  const warnings = printedWarnings(t);
  class User {
    since = new Date(0);
    isAdmin() {}
  }
  const given = { owner: new User(), id: { toJSON: () => "7" } };
  assert.deepEqual(roundTrip(given, { ...rulesOf(), hasRecovery: false }).restored.owner, { since: new Date(0) });
  assert.deepEqual(warnings, []);
  assert.deepEqual(roundTrip(given).restored, { owner: { since: new Date(0) }, id: "7" });
  assert.equal(warnings.length, 1);
  assert.match(warnings[0], /socket.data\["owner"\] has an instance of User.* its methods do not/);
});

test("the input of a client neither passes for notes nor reaches a prototype", () => {
  const input = JSON.parse(
    '{"$flotilla":{"types":[[["role"],"missing"]]},"__proto__":{"isAdmin":true},"role":"guest"}',
  );
  const { restored } = roundTrip({ ...input, rooms: new Set() });
  assert.deepEqual(Object.keys(restored), ["__proto__", "role", "rooms"]);
  assert.equal(restored.isAdmin, undefined);

  // A worker of another package can pass such notes on.
  const paths = [
    ["__proto__"],
    ["__proto__", "isAdmin"],
    ["constructor", "prototype", "toString"],
    [["__proto__"]],
    ["list", "length"],
    [],
    7,
  ];
  const types = [
    ...paths.flatMap((path) => [
      [path, "Set", [1]],
      [path, "missing"],
    ]),
    null,
    7,
    [["list"], "constructor"],
    [["list"], "BigInt", "x"],
  ];
  for (const forged of [types, "text", { length: 9 }]) {
    const text = JSON.stringify({ $flotilla: { types: forged }, list: [1] }).replace(
      /}$/,
      ',"__proto__":{"isAdmin":1}}',
    );
    const { restored } = read(text);
    assert.equal(JSON.stringify(restored), '{"list":[1],"__proto__":{"isAdmin":1}}');
    assert.equal(Object.getPrototypeOf(restored), Object.prototype);
  }
  assert.equal(String({}), "[object Object]");
});

test("undefined returns in a collection, and a collection with toJSON returns as its result", (t) => {
  printedWarnings(t);
  class Roles extends Map {
    toJSON() {
      return Object.fromEntries(this);
    }
  }
  const holes = [new Set([undefined]), new Map([["a", undefined]])];
  const { restored } = roundTrip({ holes, roles: new Roles([["ann", "admin"]]) });
  assert.deepEqual(restored, { holes, roles: { ann: "admin" } });
});

test("the notes of a client's input stop at the limit", () => {
  const encoder = new Encoder(16_000);
  encoder.encode(JSON.parse(`{"${"k".repeat(8000)}":[${Array(1000).fill("1e999")}]}`), "input");
  assert.deepEqual([encoder.notes.length, encoder.hasLostNotes], [2, true]);
});

test("data that no worker will restore is saved without types", (t) => {
  printedWarnings(t);
  const saved = new SavedData({}, rulesOf(), undefined, false);
  assert.equal(saved.update({ ids: new Set([1]) }), '{"ids":{}}');
  const circle = [];
  circle.push(circle);
  assert.equal(saved.update({ ids: new Set([1]), circle, total: 1n }), '{"ids":{},"total":"1"}');
});
