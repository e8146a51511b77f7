// New tokens on a connection, revocations, and clients that must connect again.

import assert from "node:assert/strict";
import { describe, after, before, test } from "node:test";
import { SignJWT } from "jose";
import { startCluster } from "../../../workers/test/lib/cluster.mjs";
import { until, within } from "../lib/until.mjs";
import { openPage } from "./plain-page.mjs";
import { SECRET, SETTINGS, connect, heardBy, note, ok, open } from "./push.mjs";

const now = () => Date.now() / 1000;

/** @returns {Promise<string>} a token as providers sign it, with an `iat` in whole seconds */
function sign(claims) {
  return new SignJWT({ iat: Math.floor(now()), exp: now() + 600, ...claims }).setProtectedHeader({ alg: "HS256" }).sign(Buffer.from(SECRET));
}

/** Hands in a token, and resolves to the ack. */
const renew = async (client, token) => within("the ack of a token", client.emitWithAck("flotilla:token", await token));

/** Resolves to the session of a client's socket, and to its rooms besides that of its user. */
async function rightsOf(node, client) {
  const [{ session, rooms }] = (await ok(node, "sockets", { to: { namespace: client.nsp, rooms: [client.id] } })).sockets;
  return { session, rooms: rooms.slice(1).sort() };
}

/** Resolves to a client that is connected. `ends` has the reason of each disconnect. */
async function connected(client) {
  client.ends = [];
  client.on("disconnect", (reason) => client.ends.push(reason));
  await until("the connection", () => client.connected, () => client.refusals);
  return client;
}

/** Opens another namespace on the connection of `client`. */
function beside(t, client, namespace, token) {
  const other = client.io.socket(namespace, { auth: { token } });
  t.after(() => other.close());
  return connected(other);
}

/** Ends the connection as a failure of the network does. The client stays away until its `connect`. */
async function goAway(client) {
  client.io.reconnection(false).engine.close();
  await until("the loss", () => !client.connected);
}

describe("on three nodes", () => {
  const ends = [];
  let nodes;
  before(async () => {
    ({ nodes } = await startCluster({ after: (end) => ends.push(end) }, 3, SETTINGS));
  });
  after(() => Promise.all(ends.map((end) => end())));

  test("the client of the manual outlives its tokens in two namespaces, without a disconnect", async (t) => {
    const firstExpiry = now() + 20;
    const clients = await Promise.all(["websocket", "polling"].map(async (transport, at) => {
      let [fetches, second] = [0, undefined];
      // Only the first token is short, so that a busy machine has time for the others.
      async function fetch() {
        if (++fetches === 2) return until("the second namespace", () => second && new Response("", { status: 502 }));
        return new Response(await sign({ sub: "manual", exp: fetches === 1 ? firstExpiry : now() + 600 }));
      }
      const client = await connected(openPage(t, nodes[at].url, fetch, { transports: [transport] }).socket);
      second = await beside(t, client, "/kept", await sign({ sub: "manual", exp: firstExpiry }));
      return [client, second];
    }));
    const sent = [];
    await until("the end of the first tokens", async () => {
      await ok(nodes[2], "emit", note({ rooms: ["user:manual"] }, sent.length));
      sent.push(sent.length);
      return now() > firstExpiry + 0.5;
    });
    assert.deepEqual(await heardBy(nodes[2], clients.map(([client]) => client)), [sent, sent]);
    assert.deepEqual(clients.flat().flatMap((client) => client.ends), []);
  });

  test("a new token changes what differs, and leaves what the backend has changed", async (t) => {
    const old = { sub: "diff", session: { role: "admin", plan: "free", trial: true }, rooms: ["a", "b", "c"], may_join: ["doc:*", "news"] };
    const client = await connect(t, nodes[0], old);
    const to = { session: { user: "diff" } };
    await ok(nodes[1], "batch", { calls: [{ set_session: { to, set: { role: "guest" } } }, { leave: { to, rooms: ["b"] } }, { join: { to, rooms: ["given"] } }] });
    const token = await sign({ sub: "diff", session: { role: "admin", plan: "pro" }, rooms: ["b", "c", "d"], may_join: ["news"] });
    // Nothing waits for an ack, so the joins and the token race.
    const acks = [["join", "doc:1"], ["join", "news"], ["flotilla:token", { token }], ["join", "doc:2"]].map((event) => client.emitWithAck(...event));
    const [, , renewed, late] = await within("the acks", Promise.all(acks));
    assert.ok(renewed.expires_in > 0 && renewed.expires_in <= 600, JSON.stringify(renewed));
    assert.equal(late.error, "Forbidden");
    assert.deepEqual(await rightsOf(nodes[0], client), { session: { user: "diff", role: "guest", plan: "pro" }, rooms: ["c", "d", "given", "news"] });
    for (const room of ["a", "d", "doc:1"]) await ok(nodes[2], "emit", note({ rooms: [room] }, room));
    assert.deepEqual(await heardBy(nodes[2], [client]), [["d"]]);
  });

  test("a wrong token changes nothing, and a shorter one ends the connection", async (t) => {
    const client = await connected(open(t, nodes[2].url, { token: await sign({ sub: "wrong", rooms: ["a"] }) }, { reconnection: false }));
    const tokens = [null, 7, "a.b.c", sign({ sub: "other" }), sign({ sub: "wrong", exp: 1 })];
    const errors = await Promise.all(tokens.map(async (token) => (await renew(client, token)).error));
    assert.deepEqual(errors, ["NoToken", "BadToken", "BadToken", "OtherUser", "TokenExpired"]);
    // A temporary failure has an ack only on request.
    const asking = await connected(open(t, nodes[2].url, { token: client.auth.token, flotilla: 1 }));
    assert.equal((await renew(asking, sign({ sub: "wrong", nbf: now() + 200 }))).error.code, "TooEarly");
    for (const each of [client, asking]) assert.deepEqual((await rightsOf(nodes[2], each)).rooms, ["a"]);
    await until("a short token", () => renew(client, sign({ sub: "wrong", rooms: ["a"], exp: now() + 1 })).then(({ error }) => !error, () => !client.connected));
    await until("the expiry", () => !client.connected);
  });

  test("a second namespace with the old token restores no role, and keeps its own rooms at a renewal", async (t) => {
    const claims = { sub: "role", session: { role: "admin" } };
    const first = await connect(t, nodes[0], { ...claims, rooms: ["first"] });
    await ok(nodes[1], "set_session", { to: { session: { user: "role" } }, set: { role: "guest" } });
    const second = await beside(t, first, "/kept", await sign({ ...claims, rooms: ["second"] }));
    await ok(nodes[1], "emit", note({ session: { user: "role", role: "admin" } }, "for admins"));
    assert.deepEqual(await heardBy(nodes[1], [first]), [[]]);
    await renew(first, sign({ sub: "role", session: { role: "editor" }, rooms: ["third"] }));
    const session = { user: "role", role: "editor" };
    assert.deepEqual([await rightsOf(nodes[0], first), await rightsOf(nodes[0], second)], [{ session, rooms: ["third"] }, { session, rooms: ["second"] }]);
  });

  test("after a renewal, the new token recovers the socket at another node", async (t) => {
    const client = await connect(t, nodes[0], { sub: "moves", rooms: ["old"], session: { role: "admin" } }, "/kept");
    client.auth = { token: await sign({ sub: "moves", rooms: ["new"], session: { role: "guest" } }) };
    await renew(client, client.auth.token);
    await goAway(client);
    for (const room of ["old", "new"]) await ok(nodes[2], "emit", note({ namespace: "/kept", rooms: [room] }, room));
    client.io.uri = nodes[1].url;
    await connected(client.connect());
    assert.deepEqual([client.recovered, await heardBy(nodes[2], [client])], [true, [["new"]]]);
  });

  test("clients that must connect again get more rights, on a new socket", async (t) => {
    let [claims, gate] = [{ sub: "more", rooms: ["deck"] }, Promise.resolve()];
    const auth = (give) => gate.then(async () => give({ token: await sign(claims) }));
    const clients = await Promise.all(["websocket", "polling"].map((transport, at) => connected(open(t, `${nodes[at].url}/kept`, auth, { transports: [transport] }))));
    let pass;
    [claims, gate] = [{ sub: "more", rooms: ["deck", "team"], session: { team: 4 } }, new Promise((resolve) => (pass = resolve))];
    await ok(nodes[2], "reconnect", { to: { namespace: "/kept", session: { user: "more" } } });
    await ok(nodes[2], "emit", note({ namespace: "/kept", rooms: ["deck"] }, "meanwhile"));
    pass();
    const team = { namespace: "/kept", rooms: ["team"], session: { team: 4 } };
    await until("the return", async () => (await ok(nodes[2], "sockets", { to: team })).total === 2 && clients.every((client) => client.connected));
    await ok(nodes[2], "emit", note(team, "team"));
    assert.deepEqual(await heardBy(nodes[2], clients), [["team"], ["team"]]);
  });

  test("after reconnect, a client has a new socket with only what its token says", async (t) => {
    const cases = [
      ["join", { rooms: ["board"] }, []],
      ["join", { rooms: ["board"] }, ["board"]],
      ["set_session", { set: { role: "admin" } }, []],
      ["set_session", { remove: ["role"] }, []],
      ["leave", { rooms: ["deck"] }, []],
    ];
    await Promise.all(cases.map(async ([name, fields, added], at) => {
      const claims = { sub: `undone-${at}`, rooms: ["deck"], session: { role: "guest" }, may_join: ["doc:*"] };
      const [client, to] = [await connected(await connect(t, nodes[0], claims, "/kept")), { namespace: "/kept", session: { user: claims.sub } }];
      await within("the join", client.emitWithAck("join", "doc:1"));
      client.auth = { token: await sign({ ...claims, rooms: [...added, "deck"] }) };
      await ok(nodes[2], "batch", { calls: [{ [name]: { to, ...fields } }, { reconnect: { to } }] });
      await until("the return", async () => client.ends.length > 0 && client.connected && (await rightsOf(nodes[0], client)).session.user);
      const rights = { session: { user: claims.sub, role: "guest" }, rooms: [...added, "deck"] };
      assert.deepEqual([name, client.recovered, await rightsOf(nodes[0], client)], [name, false, rights]);
    }));
  });

  test("an older token changes no rights, also through another namespace", async (t) => {
    const issued = now();
    const tokenOf = (age, claims) => sign({ sub: "older", iat: issued - age, exp: issued - age + 600, ...claims });
    const first = await connected(open(t, nodes[0].url, { token: await tokenOf(10) }));
    const second = await beside(t, first, "/kept", await tokenOf(30));
    const errorOf = async (client, age, claims) => (await renew(client, tokenOf(age, claims))).error;
    assert.equal(await errorOf(first, 20), "OlderToken");
    assert.equal(await errorOf(first, 25, { exp: issued + 900 }), undefined);
    for (const client of [first, second]) assert.equal(await errorOf(client, 20, { rooms: ["board"] }), "OlderToken");
    assert.deepEqual((await rightsOf(nodes[0], first)).rooms, []);
    assert.equal(await errorOf(first, 5, { rooms: ["deck"] }), undefined);
    assert.equal(await errorOf(first, 10, { rooms: ["board"] }), undefined, "only the token of the CONNECT counts");
  });

  test("a revocation ends the user's sockets everywhere, and only newer tokens get in", async (t) => {
    const token = await sign({ sub: "gone" });
    const pages = await Promise.all(["", "/kept", "/kept"].map((namespace, at) => connected(open(t, nodes[at].url + namespace, { token }))));
    const away = pages.at(-1);
    await goAway(away);
    const fresh = await connected(open(t, `${nodes[0].url}/kept`, async (give) => give({ token: await sign({ sub: "gone" }) })));
    const other = await connect(t, nodes[1], { sub: "stays" });
    const calls = [{ emit: note({ rooms: ["user:gone"] }, "logged out") }, { revoke: { sub: "gone" } }, { emit: note({ everyone: true }, "later") }];
    await ok(nodes[1], "batch", { calls });
    away.connect().io.reconnection(true);
    await until("the refusals", () => pages.every((page) => page.refusals.at(-1)?.data?.code === "TokenRevoked"), () => pages.map((page) => page.refusals));
    assert.deepEqual([pages[0].heard, await heardBy(nodes[0], [other])], [["logged out"], [["later"]]]);
    await until("the client with a new token", () => fresh.ends.length === 1 && fresh.connected, () => fresh.refusals);
    assert.deepEqual([fresh.recovered, fresh.refusals], [false, []]);
    const errors = [token, sign({ sub: "gone", iat: undefined }), sign({ sub: "gone" })].map(async (next) => (await renew(fresh, next)).error);
    assert.deepEqual(await Promise.all(errors), ["TokenRevoked", "TokenRevoked", undefined]);
    await connect(t, nodes[2], { sub: "gone" });
  });

  test("a token with the same rights needs no quorum", async (t) => {
    const client = await connect(t, nodes[0], { sub: "alone" });
    for (const node of nodes.slice(1)) await node.stop("SIGKILL");
    assert.ok((await renew(client, sign({ sub: "alone", exp: now() + 9000 }))).expires_in > 600);
  });
});

test("a revocation outlasts a kill of the node", async (t) => {
  const cluster = await startCluster(t, 1, { ...SETTINGS, "raft.durability": "os" });
  const [node] = cluster.nodes;
  const token = await sign({ sub: 7 });
  await ok(node, "revoke", { sub: 7 });
  await node.stop("SIGKILL");
  const client = open(t, (await cluster.resume(node)).url, { token });
  await until("the refusal", () => !client.active, () => client.refusals);
  assert.equal(client.refusals.at(-1).data.code, "TokenRevoked");
});
