// Events between clients under the rate limit and congestion, against a scripted node and with a fake clock.

import assert from "node:assert/strict";
import { test } from "node:test";
import { copy } from "../dist/copy.js";
import { scripted, tokenOf } from "./scripted.mjs";

/** The node allows `rate` events a second, with a burst of one second. `passed(event)` lists their data. */
async function limited(t, rate, roundTrip = 1, options = {}) {
  const all = scripted(t, options);
  const events = [];
  let freeAt = 0;
  all.node.handlers["flotilla:publish"] = (ack, _room, event, data) => {
    const next = Math.max(freeAt, Date.now()) + 1000 / rate;
    const isAllowed = next <= Date.now() + 1000;
    if (isAllowed) {
      freeAt = next;
      events.push({ event, data });
    }
    setTimeout(() => ack(isAllowed ? undefined : { error: { code: "RateLimited", retry: true } }), roundTrip);
  };
  const room = all.client.join("doc:1");
  await all.advance();
  return { ...all, room, passed: (name) => events.filter(({ event }) => event === name).map(({ data }) => data) };
}

for (const [rate, roundTrip] of [
  [30, 1],
  [30, 200],
  [5, 100],
  [1, 20],
]) {
  test(`at the rate ${rate} and ${roundTrip} ms, the last cursor arrives, and crowds out nothing`, async (t) => {
    const { client, room, advance, passed, errors } = await limited(t, rate, roundTrip);
    const other = client.join("doc:2");
    for (let x = 1; x <= 800; x++) {
      room.publish("cursor", x);
      if (x === 200) other.publish("typing", true);
      await advance(8);
    }
    assert.deepEqual(passed("typing"), [true]);
    await advance(3000);
    const cursors = passed("cursor");
    assert.ok(cursors.every((x, index) => x > (cursors[index - 1] ?? 0)));
    assert.ok(cursors.length >= 4 * rate, `${cursors.length} positions`);
    assert.deepEqual([cursors.at(-1), new Set(errors)], [800, new Set(["RateLimited"])]);
  });
}

test("below the limit nothing is merged, and congestion keeps the last value", async (t) => {
  const { room, advance, passed } = await limited(t, 1000, 200);
  for (let x = 1; x <= 100; x++) room.publish("cursor", x);
  await advance(1000);
  assert.deepEqual(passed("cursor").slice(-2), [33, 100]);
  for (const key of "abc") room.publish("key", key);
  await advance();
  assert.deepEqual(passed("key"), [..."abc"]);
});

test("once a congestion has ended, nothing is merged or reordered", async (t) => {
  const { client, room, advance, passed } = await limited(t, 1000);
  const { writeBuffer } = client.socket.io.engine;
  writeBuffer.length = 40;
  room.publish("key", "a");
  writeBuffer.length = 0;
  for (const key of "bc") room.publish("key", key);
  await advance(1000);
  assert.deepEqual(passed("key"), [..."abc"]);
});

test("a value that waits is a copy", async (t) => {
  const { room, advance, passed } = await limited(t, 1);
  const point = { x: 1 };
  for (; point.x <= 2; point.x++) room.publish("cursor", point);
  await advance(3000);
  assert.deepEqual(passed("cursor"), [{ x: 1 }, { x: 2 }]);
});

test("a copy encodes like its original, and does not follow its changes", () => {
  class Point {
    0 = 1;
  }
  class Secret extends Point {
    toJSON() {
      return { shown: this[0] };
    }
  }
  class ZonedDate extends Date {
    toISOString() {
      return "1970-01-01T08:00:00+08:00";
    }
  }
  const objects = [
    new ZonedDate(0),
    { constructor: 1 },
    { toJSON: 1 },
    Object.create(null),
    new Proxy({}, {}),
    new Point(),
    new Secret(),
  ];
  const values = [...objects, Buffer.of(1), Float32Array.of(1), new Date(0)];
  const json = JSON.stringify(values);
  const copied = copy(values);
  for (const value of values) value[0] = 2;
  values.at(-1).setTime(2);
  assert.equal(JSON.stringify(copied), json);
});

for (const [name, interrupt] of Object.entries({
  left: ({ room }) => room.leave(),
  offline: ({ node }) => node.drop(),
  refused({ client, node }) {
    const acks = [{ error: "Forbidden" }];
    node.handlers.join = (ack) => ack(acks.shift());
    client.refresh();
  },
})) {
  test(`a value that waits is dropped when its room is ${name}`, async (t) => {
    let version = 0;
    const all = await limited(t, 1, 1, { token: () => tokenOf({ sub: "ann", version: version++ }) });
    for (const x of [1, 2]) all.room.publish("cursor", x);
    await all.advance(10);
    interrupt(all);
    await all.advance();
    const room = all.client.join("doc:1");
    all.client.refresh();
    await all.advance(5000);
    room.publish("typing");
    await all.advance(5000);
    assert.deepEqual([all.passed("cursor"), all.passed("typing")], [[1], [null]]);
  });
}
