// Which rooms the package asks a token for, and when, against a scripted node and with a fake clock.

import assert from "node:assert/strict";
import { test } from "node:test";
import { scripted, tokenOf } from "./scripted.mjs";

/** The token route allows all rooms but those in `closed`, and the node applies `may_join` as a real one does. */
function site(t, options) {
  const route = { closed: new Set(["board"]), requests: [], isDown: false, delay: () => 50 };
  async function token(_signal, { rooms }) {
    route.requests.push(rooms.join());
    const may_join = rooms.filter((room) => !route.closed.has(room)).flatMap((room) => [room, `presence:${room}`]);
    await new Promise((resolve) => setTimeout(resolve, route.delay()));
    if (route.isDown) throw new Error("503");
    return tokenOf({ sub: "ann", may_join });
  }
  const all = scripted(t, { privateRooms: true, token, ...options });
  const { node } = all;
  const joined = new Set();
  const read = (token) => JSON.parse(Buffer.from(token.split(".")[1], "base64url")).may_join;
  let allowed = [];
  node.admit = ({ token }) => {
    if (allowed.some((room) => !read(token).includes(room))) {
      node.pid += "+";
      joined.clear();
    }
    allowed = read(token);
  };
  node.handlers["flotilla:token"] = (ack, token) => {
    allowed = read(token);
    for (const room of joined) if (!allowed.includes(room)) joined.delete(room);
    ack({ expires_in: 3600, user: "ann" });
  };
  const ifAllowed = (act) => (ack, room) => ack(allowed.includes(room) ? void act(room) : { error: "Forbidden" });
  node.handlers.join = ifAllowed((room) => joined.add(room));
  node.handlers.leave = ifAllowed((room) => joined.delete(room));
  node.handlers.say = (ack, room) => ack(joined.has(room));
  return { ...all, route, joined };
}

test("rooms that open together cost one token, and a second refusal stands", async (t) => {
  const { client, advance, route, errors } = site(t);
  await advance(100);
  const rooms = [client.join("b"), client.watch("b"), client.watch("a"), client.join("board")];
  const statuses = () => rooms.map((room) => room.status);
  await advance(10);
  assert.deepEqual(statuses(), Array(4).fill("joining"));
  await advance(600_000);
  assert.deepEqual(statuses(), ["joined", "joined", "joined", "refused"]);
  assert.deepEqual([route.requests, errors], [["", "a,b,board"], ["Forbidden"]]);
});

test("without the option, token gets only its signal, and a refusal fetches nothing", async (t) => {
  const token = t.mock.fn(() => tokenOf({ sub: "ann", may_join: [] }));
  const { client, advance } = site(t, { privateRooms: undefined, token });
  await advance();
  const room = client.join("a");
  await advance(60_000);
  assert.deepEqual([room.status, token.mock.calls.map((call) => call.arguments.length)], ["refused", [1]]);
});

test("an invited user enters a refused room by another join", async (t) => {
  const { client, advance, route } = site(t);
  const first = client.join("board");
  await advance(100);
  route.closed.clear();
  const second = client.join("board");
  assert.deepEqual([first.status, second.status, second.reason], ["refused", "joining", undefined]);
  await advance(100);
  assert.deepEqual([first.status, second.status, route.requests.length], ["joined", "joined", 2]);
});

test("a walk through many rooms keeps the token small, and reloads no other room", async (t) => {
  const { client, advance, route } = site(t);
  const home = client.join("home");
  await advance(100);
  const { epoch } = home;
  for (let index = 0; index < 100; index++) {
    const room = client.join(`room ${index}`);
    await advance(100);
    assert.deepEqual([room.status, route.requests.at(-1), home.epoch], ["joined", `home,room ${index}`, epoch]);
    room.leave();
  }
});

test("a reconnect keeps the rooms that were left, unless the token would grow large", async (t) => {
  const { client, node, advance, route } = site(t);
  const left = client.join("a");
  await advance(100);
  left.leave();
  node.drop();
  client.join("b");
  await advance(2000);
  assert.deepEqual([route.requests, client.socket.recovered], [["a", "a,b"], true]);
  node.drop();
  for (let index = 10; index < 60; index++) client.join(`${index}`);
  await advance(2000);
  assert.match(route.requests[2], /,59,b$/);
});

test("send waits for the token of a new room, but not for a route that is down", async (t) => {
  const { client, node, advance, route } = site(t);
  await advance(100);
  client.join("a");
  const first = client.send("say", "a");
  await advance(100);
  route.isDown = true;
  const room = client.join("b");
  const second = client.send("say", "a");
  await advance(60_000);
  assert.deepEqual([await first, await second, room.status], [true, true, "joining"]);
  assert.deepEqual(node.received("join").flat(), ["a", "a", "b"]);
  route.isDown = false;
  await advance(11_000);
  assert.equal(room.status, "joined");
});

test("after random steps, the socket is in exactly the open rooms that the backend allows", async (t) => {
  let seed = Number(process.env.SEED ?? 1);
  t.diagnostic(`SEED=${seed}`);
  t.mock.method(Math, "random", () => (seed = (seed * 48_271) % 2_147_483_647) / 2_147_483_647);
  const pick = (...items) => items[Math.floor(Math.random() * items.length)];
  const { client, node, advance, route, joined } = site(t);
  route.delay = () => pick(0, 50, 500);
  const open = new Map();
  const join = (name) => open.set(client.join(name), name);
  function leave(name) {
    for (const [room, its] of open) if (its === name && open.delete(room)) room.leave();
  }
  function toggle(name) {
    if (!route.closed.delete(name)) route.closed.add(name);
    client.refresh();
  }
  await advance(1000);
  for (let round = 0; round < 200; round++) {
    for (let step = 0; step < 8; step++) {
      route.isDown = Math.random() < 0.1;
      pick(join, join, join, leave, leave, leave, toggle, node.drop)(pick("a", "b", "c"));
      await advance(pick(0, 0, 30, 1000));
    }
    route.isDown = false;
    await advance(30_000);
    for (const [room, name] of open) assert.equal(room.status, route.closed.has(name) ? "refused" : "joined");
    assert.deepEqual(joined, new Set([...open.values()].filter((name) => !route.closed.has(name))));
  }
});
