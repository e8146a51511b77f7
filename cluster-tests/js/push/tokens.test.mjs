// Tokens of the library jose, with official clients.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { test } from "node:test";
import { SignJWT, UnsecuredJWT, exportJWK, exportSPKI, generateKeyPair } from "jose";
import { until, within } from "../lib/until.mjs";
import { openPage } from "./plain-page.mjs";
import { SECRET, connect, heardBy, note, ok, open, start } from "./push.mjs";

const bytes = (text) => new TextEncoder().encode(text);
const inSeconds = (seconds) => Date.now() / 1000 + seconds;

function sign(claims, key = bytes(SECRET), header = { alg: "HS256" }) {
  return new SignJWT({ sub: "7", exp: inSeconds(600), ...claims }).setProtectedHeader(header).sign(key);
}

/** Resolves to `connected`, or to the code and the message of the refusal. */
async function verdict(t, url, token) {
  const client = open(t, url, { token: await token });
  await until("a verdict", () => client.connected || client.refusals.length > 0);
  const [refusal] = client.refusals;
  client.close();
  return refusal ? `${refusal.data?.code}: ${refusal.message}` : "connected";
}

test("an iat in a string or in milliseconds locks no user out after a revocation", async (t) => {
  const [node] = await start(t, 1);
  const issue = () => [String(Math.floor(inSeconds(0))), Date.now()].map((iat) => sign({ iat }));
  const verdicts = (tokens) => Promise.all(tokens.map((token) => verdict(t, node.url, token)));
  const old = issue();
  assert.deepEqual(await verdicts(old), ["connected", "connected"]);
  assert.match(await verdict(t, node.url, sign({ iat: new Date().toISOString() })), /^BadToken.*iat must be/);
  await ok(node, "revoke", { sub: "7" });
  for (const refusal of await verdicts(old)) assert.match(refusal, /^TokenRevoked/);
  assert.deepEqual(await verdicts(issue()), ["connected", "connected"]);
});

test("only a right token lets a client in, and a refusal says why", async (t) => {
  const old = "the-secret-before-the-present-one";
  const [node] = await start(t, 1, { "auth.secrets": `${SECRET},${old}` });
  const cases = [
    [sign({}), /^connected/],
    [sign({ sub: 7, session: [], nbf: inSeconds(20) }, bytes(old)), /^connected/],
    [undefined, /^NoToken/],
    [7, /^BadToken.*must be a text/],
    ["a.b.c", /^BadToken/],
    [new UnsecuredJWT({ sub: "7", exp: inSeconds(600) }).encode(), /^BadToken.*alg/],
    [sign({}, bytes("another-secret-of-the-same-length")), /^BadToken.*signature/],
    [sign({}, bytes(SECRET), { alg: "HS384" }), /^connected/],
    [sign({}, bytes(SECRET), { alg: "HS512" }), /^connected/],
    [sign({ exp: inSeconds(-1) }), /^TokenExpired/],
    [sign({ exp: Date.now() }), /^BadToken.*milliseconds/],
    [sign({ exp: undefined }), /^BadToken.*exp/],
    [sign({ sub: undefined }), /^BadToken.*sub/],
    [sign({ nbf: inSeconds(600) }), /^BadToken.*nbf/],
    [sign({ aud: "another application" }), /^BadToken.*aud/],
    [sign({ rooms: "deck" }), /^BadToken.*rooms must be a list/],
    [sign({ session: { a: "x".repeat(13_000) } }), /^BadToken.*auth.max_token_bytes/],
  ];
  for (const [token, expected] of cases) assert.match(await verdict(t, node.url, token), expected);
  assert.equal(await node.metric("flotilla_tokens_total"), cases.length);
});

test("a second namespace takes any token of the same user, and each socket has the claims of its own", async (t) => {
  const [node] = await start(t, 1);
  const first = await connect(t, node, { sub: "7", session: { role: "guest" } });
  const second = first.io.socket("/kept", { auth: { token: await sign({ sub: "8" }) } });
  t.after(() => second.close());
  assert.equal((await within("the refusal", once(second, "connect_error")))[0].data.code, "OtherUser");
  second.auth = { token: await sign({ session: { role: "admin" } }) };
  await within("the connection", once(second.connect(), "connect"));
  const role = async (namespace) => (await ok(node, "sockets", { to: { namespace, everyone: true } })).sockets[0].session.role;
  await until("the session", async () => (await role("/kept")) === "admin");
  assert.equal(await role("/"), "guest");
});

test("a token that becomes valid a little later lets its client in then", async (t) => {
  const [node] = await start(t, 1);
  const client = open(t, node.url, { token: await sign({ nbf: Math.floor(inSeconds(33)) }) });
  await until("the connection", () => client.connected, () => client.refusals);
  assert.deepEqual(client.refusals, []);
});

test("the client of the manual outlasts the troubles of its token route, and stops after a logout", async (t) => {
  const [node] = await start(t, 1);
  let hasConnected = false;
  const answers = [
    async () => new Response("<h1>Bad Gateway</h1>", { status: 502 }),
    () => Promise.reject(new TypeError("fetch failed")),
    async () => new Response(await sign({ exp: inSeconds(-1) })),
    async () => ok(node, "revoke", { sub: "7" }).then(async () => new Response(await sign({}))),
  ];
  async function route() {
    if (answers.length > 0) return answers.shift()();
    if (hasConnected) return new Response("", { status: 401 });
    // On a busy machine, such a token can expire before the client has connected.
    return new Response(await sign({ iat: inSeconds(1), exp: inSeconds(3) }));
  }
  const page = openPage(t, node.url, route, { refreshes: false, speed: 20 });
  const client = page.socket.on("connect", () => (hasConnected = answers.length === 0));
  await until("the connection", () => hasConnected, () => client.refusals);
  await until("the logout", () => page.sentTo === "/login" && !client.active);
});

test("a socket without a token does not get the session of a token on its connection", async (t) => {
  const [node] = await start(t, 1, { apps: "relay", "auth.namespaces": "/" });
  const guest = (await connect(t, node, { sub: "7" })).io.socket("/relay-direct");
  const sockets = async () => (await ok(node, "sockets", { to: { namespace: "/relay-direct", everyone: true } })).sockets;
  await until("the socket", async () => guest.connected && (await sockets()).length > 0);
  assert.deepEqual((await sockets())[0].session, {});
  guest.close();
});

test('with "*", a namespace needs a token before it is created, or a worker is asked', async (t) => {
  const settings = { "auth.namespaces": "*" };
  const [[gateway], [push]] = await Promise.all([start(t, 1, { ...settings, apps: "gateway" }), start(t, 1, settings)]);
  for (const name of ["/new", "/admin"]) {
    for (const node of [gateway, push]) assert.match(await verdict(t, node.url + name, undefined), /^NoToken/);
    assert.equal(await verdict(t, push.url + name, sign({})), "connected");
  }
});

test("a client with a token gets an error while there is no worker, and keeps trying", async (t) => {
  const [node] = await start(t, 1, { apps: "gateway", "gateway.no_worker_timeout": "200ms" });
  const client = open(t, node.url, { token: await sign({}) });
  await until("two errors", () => client.refusals.length > 1);
  assert.ok(client.active);
});

test("a client joins only the rooms of may_join", async (t) => {
  const [node] = await start(t, 1);
  const [client, other] = [await connect(t, node, { sub: "7", may_join: ["news", "doc:*"] }), await connect(t, node, { sub: "8", may_join: ["*"] })];
  const join = async (client, room) => (await within("an ack", client.emitWithAck("join", room)))?.error;
  const answers = [];
  for (const room of ["news", "doc:1", "newsroom", "user:8", 5]) answers.push(await join(client, room));
  assert.deepEqual(answers, [undefined, undefined, "Forbidden", "Forbidden", "BadRequest"]);
  assert.deepEqual([await join(other, "user:7"), await join(other, client.id)], ["Forbidden", "Forbidden"]);
  await within("an ack", client.emitWithAck("leave", "news"));
  for (const room of ["news", "doc:1"]) await ok(node, "emit", note({ rooms: [room] }, room));
  assert.deepEqual(await heardBy(node, [client, other]), [["doc:1"], []]);
});

test("clients miss nothing over many expiring tokens", async (t) => {
  const nodes = await start(t, 3);
  const auth = async (give) => give({ token: await sign({ exp: inSeconds(1.5), rooms: ["deck"] }) });
  const clients = ["websocket", "polling"].map((transport, at) => open(t, `${nodes[at].url}/kept`, auth, { transports: [transport] }));
  await until("the connections", () => clients.every((client) => client.connected));
  await heardBy(nodes[0], clients);
  const returns = clients.map(() => []);
  clients.forEach((client, at) => client.on("connect", () => returns[at].push(client.recovered)));
  const sent = [];
  await until("five new tokens", async () => {
    const to = sent.length % 2 ? { rooms: ["deck"] } : { session: { user: "7" } };
    await ok(nodes[2], "emit", note({ namespace: "/kept", ...to }, sent.length));
    sent.push(sent.length);
    return returns.every((list) => list.length >= 5);
  }, () => clients.map((client) => client.refusals));
  assert.deepEqual(await heardBy(nodes[2], clients), [sent, sent]);
  assert.ok(returns.flat().every(Boolean));
  assert.ok((await nodes[0].metric("flotilla_token_expiries_total")) >= 5);
});

test("recovery needs a valid token with at least the same rights", async (t) => {
  const [node] = await start(t, 1);
  const claims = { sub: "7", rooms: ["deck", "vault"], session: { role: "admin" } };
  const cases = [
    [{ rooms: ["vault", "deck"] }, "recovered"],
    [{ rooms: ["vault", "deck", "bridge"] }, "recovered"],
    [{ session: { role: "guest" } }, "new"],
    [{ exp: inSeconds(-1) }, "TokenExpired"],
    [{ sub: "8" }, "new"],
    [{ rooms: ["deck"] }, "new"],
    [{ session: {} }, "new"],
    [undefined, "NoToken"],
  ];
  for (const [change, expected] of cases) {
    const client = await connect(t, node, claims, "/kept");
    await heardBy(node, [client]);
    client.io.reconnection(false).engine.close();
    await until("the loss", () => !client.connected);
    await ok(node, "emit", note({ namespace: "/kept", rooms: ["vault"] }, "gold"));
    client.auth = change ? { token: await sign({ ...claims, ...change }) } : {};
    client.connect();
    await until("a verdict", () => client.connected || client.refusals.length > 0);
    assert.equal(client.refusals[0]?.data.code ?? (client.recovered ? "recovered" : "new"), expected);
    const [heard] = client.connected ? await heardBy(node, [client]) : [client.heard];
    assert.deepEqual(heard, expected === "recovered" ? ["gold"] : []);
    client.close();
  }
});

test("keys of an identity provider verify its tokens, once it answers properly", async (t) => {
  const algorithms = ["RS256", "PS256", "ES256", "EdDSA", "RS256"];
  const pairs = await Promise.all(algorithms.map((alg) => generateKeyPair(alg, { extractable: true })));
  const keys = await Promise.all(pairs.map(async ({ publicKey }, at) => ({ ...(await exportJWK(publicKey)), kid: `k${at}`, alg: algorithms[at], use: "sig" })));
  const published = [{ kty: "unknown" }, { ...keys[0], kid: "secret", alg: "RSA-OAEP", use: "enc" }, ...keys.slice(0, -1)];
  const troubles = [(response) => response.destroy(), () => {}, (response) => response.end("<html>")];
  const provider = createServer((_request, response) => (troubles.shift() ?? (() => response.end(JSON.stringify({ keys: published }))))(response));
  await once(provider.listen(0, "127.0.0.1"), "listening");
  t.after(() => provider.close().closeAllConnections());
  const [node] = await start(t, 1, {
    "auth.jwks": `http://127.0.0.1:${provider.address().port}/keys`,
    "auth.issuer": "https://login.example.com/",
    "auth.audience": "shop",
    "auth.session_claims": "org_id",
  });
  const claims = { iss: "https://login.example.com/", aud: ["shop", "other"], org_id: 5 };
  const by = (at, more, header) => sign({ ...claims, ...more }, pairs[at].privateKey, { alg: algorithms[at], kid: `k${at}`, ...header });

  const early = open(t, node.url, { token: await by(0) });
  await connect(t, node, { sub: "signed with the secret" });
  await until("the client that has tried again", () => early.connected, () => early.refusals);
  assert.deepEqual([early.refusals, troubles], [[], []]);
  await until("its session", async () => (await ok(node, "sockets", { to: { session: { user: "7", org_id: 5 } } })).total === 1);

  published.push(keys.at(-1));
  for (const at of [4, 3, 2, 1]) assert.equal(await verdict(t, node.url, by(at)), "connected", algorithms[at]);
  const withPublicKey = sign(claims, bytes(await exportSPKI(pairs[0].publicKey)), { alg: "HS256", kid: "k0" });
  const cases = [
    [by(0, { iss: "https://other.example.com/" }), /^BadToken.*iss/],
    [by(0, { aud: "other" }), /^BadToken.*aud/],
    [by(0, { aud: undefined }), /^BadToken.*aud/],
    [by(4, {}, { kid: "k0" }), /^BadToken.*signature/],
    [by(2, {}, { kid: "k0" }), /^BadToken/],
    [by(0, { iat: inSeconds(-3600) }, { kid: "secret" }), /^BadToken.*kid/],
    [by(0, { iss: "https://other.example.com/" }, { kid: "theirs" }), /^BadToken.*iss/],
    [by(0, { exp: inSeconds(-1) }, { kid: "retired" }), /^TokenExpired/],
    [withPublicKey, /^BadToken/],
  ];
  for (const [token, expected] of cases) assert.match(await verdict(t, node.url, token), expected);
});

test("a client with a new key gets in, although a cache still serves the old keys", async (t) => {
  const pairs = await Promise.all([0, 1, 2].map(() => generateKeyPair("ES256", { extractable: true })));
  const keys = await Promise.all(pairs.map(async ({ publicKey }, at) => ({ ...(await exportJWK(publicKey)), kid: `k${at}` })));
  let loads = 0;
  const provider = createServer((_request, response) => response.end(JSON.stringify({ keys: keys.slice(0, (loads += 1) > 2 ? 2 : 1) })));
  await once(provider.listen(0, "127.0.0.1"), "listening");
  t.after(() => provider.close().closeAllConnections());
  const [node] = await start(t, 1, { "auth.jwks": `http://127.0.0.1:${provider.address().port}/keys`, "auth.issuer": "login", "auth.audience": "shop" });
  const by = (at, kid) => sign({ iss: "login", aud: "shop", iat: inSeconds(0) }, pairs[at].privateKey, { alg: "ES256", kid });
  await until("the first keys", async () => (await node.metric("flotilla_jwks_loads_total")) > 0);
  const valid = open(t, node.url, { token: await by(1, "k1") }, { reconnectionDelay: 500 });
  await until("the stale keys", () => loads === 2);
  const forged = open(t, node.url, { token: await by(2, undefined) }, { reconnectionDelay: 500 });
  await until("both verdicts", () => valid.connected && !forged.active, () => valid.refusals);
  assert.deepEqual([valid.refusals, forged.refusals.map(({ data }) => data.code), loads], [[], ["BadToken"], 3]);
});
