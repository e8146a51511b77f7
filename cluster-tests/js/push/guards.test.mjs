// What keys, ports and clients cannot do: reach beyond their namespaces, keep others out, or cost more than their share.

import assert from "node:assert/strict";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { connect as dial } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { Manager } from "socket.io-client";
import { Cluster, path, startCluster } from "../../../workers/test/lib/cluster.mjs";
import { untilConnected } from "../../../workers/test/lib/connect.mjs";
import { serve } from "../../../workers/test/lib/servers.mjs";
import { until, within } from "../lib/until.mjs";
import { KEY, SETTINGS, call, connect, heardBy, note, ok, open, start, tokenFor } from "./push.mjs";

/** @import { TestContext } from "node:test" */

/** @param {string[]} namespaces */
const keyFor = (namespaces) => `the-key-for-namespaces${namespaces.join("")}`;

/** @param {string[][]} lists the namespaces of each limited key */
const keysFor = (...lists) => `["${KEY}", ${lists.map((names) => `{ key = "${keyFor(names)}", namespaces = ${JSON.stringify(names)} }`)}]`;

/** @param {string[]} namespaces */
const as = (...namespaces) => ({ authorization: `Bearer ${keyFor(namespaces)}` });

/**
 * Connects one connection to these namespaces.
 * @param {TestContext} t
 * @param {{ url: string }} node
 * @param {string[]} names
 * @param {object} [auth]
 */
async function enter(t, node, names, auth) {
  const manager = new Manager(node.url, { transports: ["websocket"], reconnection: false });
  t.after(() => manager.engine.close());
  const sockets = names.map((name) => Object.assign(manager.socket(name, { auth }), { heard: [] }));
  for (const socket of sockets) socket.on("note", (value) => socket.heard.push(value));
  await until("all sockets", () => sockets.every((socket) => socket.connected));
  return sockets;
}

/**
 * @param {TestContext} t
 * @param {string} address
 */
async function connection(t, address) {
  const [host, port] = address.split(":");
  const stream = dial(port, host).on("error", () => {});
  t.after(() => stream.destroy());
  await once(stream, "connect");
  return stream;
}

/**
 * Sends the parts of a request, and resolves to the status of its answer.
 * @param {TestContext} t
 * @param {string} address
 * @param {(string | Buffer)[]} parts
 */
async function statusOf(t, address, ...parts) {
  const stream = await connection(t, address);
  const answer = new Promise((resolve) => stream.once("data", resolve).once("close", resolve));
  for (const part of parts) await new Promise((resolve) => stream.setNoDelay().write(part, resolve));
  return Number(String(await within("an answer", answer)).split(" ")[1]);
}

test("a key for some namespaces changes and sees nothing in the others", async (t) => {
  const settings = { "push.keys": keysFor(["/kept"], ["/", "/kept"]), "session.index": "role" };
  const [node] = await start(t, 1, settings);
  const auth = { token: await tokenFor(node, { sub: "7", session: { role: "guest" } }) };
  const [main, kept] = await enter(t, node, ["/", "/kept"], auth);
  await connect(t, node, { sub: "8.5" });
  const to = { namespace: "/kept", session: { user: "7" } };
  const byRole = { namespace: "/kept", session: { role: "guest" } };
  const promote = { to, set: { role: "admin" } };
  const refused = [
    ["set_session", promote, /^set_session .* shared/],
    ["batch", { calls: [{ emit: note(to, "x") }, { set_session: promote }] }, /^calls\[1\]: set_session/],
    ["disconnect", { to, close: true }, /^close: /],
    ["batch", { calls: [{ disconnect: { to, close: true } }] }, /^calls\[0\]\.close: /],
    ["reconnect", { to }, /closes connections/],
    ["revoke", { sub: "7" }, /lacks/],
    ["batch", { calls: [{ reconnect: { to } }] }, /^calls\[0\]: .*closes connections/],
    ["sockets", { to: byRole }, /^to\.session: /],
    ["ask", { to: byRole, event: "note" }, /^to\.session: /],
    ["join", { to: byRole, rooms: ["guests"] }, /^to\.session: /],
  ];
  for (const [name, body, message] of refused) {
    const { status, error } = await call(node, name, body, as("/kept"));
    assert.deepEqual([status, error?.code], [403, "Forbidden"], name);
    assert.match(error.message, message);
  }
  await ok(node, "emit", note({ session: { role: "admin" } }, "for admins"));
  assert.deepEqual(await heardBy(node, [main]), [[]]);

  await ok(node, "emit", note(byRole, "for guests"), as("/kept"));
  assert.deepEqual(await heardBy(node, [kept]), [["for guests"]]);
  const sessions = async (key) => (await ok(node, "sockets", { to }, key)).sockets.map(({ session }) => session);
  assert.deepEqual(await sessions(as("/kept")), [{ user: "7" }]);
  // Only a whole number is the same user as its string.
  await connect(t, node, { sub: "7.5" }, "/kept");
  const hintFor = async (user) => (await ok(node, "emit", note({ ...to, session: { user } }), as("/kept"))).hint;
  assert.match(await hintFor(7.5), /does not match/);
  assert.equal(await hintFor(8.5), undefined, "the user 8.5 is only in /");
  await ok(node, "disconnect", { to }, as("/kept"));
  await until("the end of one socket", () => !kept.connected);
  assert.deepEqual(await heardBy(node, [main]), [[]]);

  const [both, root] = [as("/", "/kept"), { session: { user: "7" } }];
  await ok(node, "set_session", { ...promote, to: root }, both);
  assert.deepEqual((await ok(node, "sockets", { to: root }, both)).sockets[0].session, { role: "admin", user: "7" });
  await ok(node, "disconnect", { to: root, close: true }, both);
  await until("the end of the connection", () => !main.connected);
});

test("a limited key may set the sessions that no other namespace can share", async (t) => {
  const cases = [
    [{ "auth.namespaces": "/shop" }, [200, 200]],
    [{ "auth.namespaces": "*" }, [403, 403]],
    [{ apps: "gateway", "auth.namespaces": "/shop" }, [200, 403]],
    [{ apps: "gateway", "auth.namespaces": "/" }, [200, 403]],
    [{ apps: "gateway", "auth.namespaces": "[]", "auth.secrets": "[]" }, [403, 403]],
  ];
  const to = { namespace: "/shop", everyone: true };
  const check = async ([settings, expected]) => {
    const [node] = await start(t, 1, { "push.keys": keysFor(["/shop"]), ...settings });
    const set = await call(node, "set_session", { to, set: { a: 1 } }, as("/shop"));
    const close = await call(node, "disconnect", { to, close: true }, as("/shop"));
    assert.deepEqual([set.status, close.status], expected, JSON.stringify(settings));
    for (const [name, body] of [["reconnect", { to }], ["revoke", { sub: "7" }]])
      assert.equal((await call(node, name, body, as("/shop"))).status, close.status, `${name} with ${JSON.stringify(settings)}`);
  };
  await Promise.all(cases.map(check));
});

test("before the first worker, a key for / revokes no user of another namespace", async (t) => {
  const [node] = await start(t, 1, { apps: "gateway", "push.keys": keysFor(["/"]) });
  assert.equal((await call(node, "revoke", { sub: "7" }, as("/"))).status, 403);
});

test("after a restart, a key for / lists no sockets before the first worker", async (t) => {
  const cluster = await startCluster(t, 1, {
    "raft.durability": "os",
    "push.address": "127.0.0.1:0",
    "push.keys": keysFor(["/"]),
    "namespaces./.recovery.max_age": "5m",
  });
  const [first] = cluster.nodes;
  await serve(t, cluster);
  await untilConnected(open(t, first.url, {}, { reconnection: false }));
  await first.until("the socket", async () => (await first.metric("flotilla_sockets")) === 1);
  await first.stop("SIGKILL");
  const answer = await call(await cluster.resume(first), "sockets", { to: { everyone: true } }, as("/"));
  assert.equal(answer.status, 429, JSON.stringify(answer));
});

test("the ports for operators, backends and workers have the same guards", async (t) => {
  const directory = mkdtempSync(join(tmpdir(), "flotilla-guards-"));
  const cluster = new Cluster();
  t.after(() => cluster.stop().then(() => rmSync(directory, { recursive: true })));
  const node = await cluster.addNode({ "push.address": "127.0.0.1:0", "gateway.keys": "[]" });
  const { admin, push, gateway } = node.addresses;
  const upgrade = `Upgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: ${"A".repeat(22)}==\r\n`;
  const request = (line, headers = "", body = "") => `${line} HTTP/1.1\r\nHost: node\r\n${headers}\r\n${body}`;
  const drain = (headers) => request("POST /drain", headers);
  const batch = (headers = "") => request("POST /v1/batch", `${headers}Content-Length: 12\r\n`, '{"calls":[]}');
  const link = (headers = "") => request("GET /v1/workers", upgrade + headers);
  const ports = [[admin, request("GET /readyz"), 200], [push, batch(), 200], [gateway, link(), 101]];

  await t.test("without keys, web pages and proxies change nothing", async (t) => {
    for (const name of ["Origin", "Forwarded", "Via", "X-Forwarded-For", "X-Forwarded-Host", "X-Forwarded-Proto", "X-Real-IP"]) {
      const header = `${name}: example\r\n`;
      const statuses = [statusOf(t, admin, drain(header)), statusOf(t, push, batch(header)), statusOf(t, gateway, link(header))];
      assert.deepEqual(await Promise.all(statuses), [403, 401, 401], name);
      assert.equal(await statusOf(t, admin, request("GET /readyz", header)), 200);
    }
  });

  await t.test("a probe may begin with a header of the PROXY protocol", async (t) => {
    const local = Buffer.concat([Buffer.from("\r\n\r\n\0\r\nQUIT\n"), Buffer.from([0x20, 0, 0, 0])]);
    for (const header of [local, Buffer.from("PROXY TCP4 127.0.0.1 127.0.0.1 99 80\r\n")]) {
      assert.equal(await statusOf(t, admin, Buffer.concat([header, Buffer.from(request("GET /readyz"))])), 200);
      assert.equal(await statusOf(t, admin, header.subarray(0, 1), header.subarray(1), request("GET /healthz")), 200);
      assert.equal(await statusOf(t, admin, header, drain()), 403);
    }
    assert.equal(await statusOf(t, admin, "P", request("OST /readyz")), 405);
    assert.equal(await statusOf(t, admin, "PROXY nonsense\r\n", request("GET /readyz")), 400);
  });

  await t.test("a large head is refused", async (t) => {
    const header = `Cookie: ${"x".repeat(100_000)}\r\n`;
    for (const [address, text] of [[admin, request("GET /readyz", header)], [push, batch(header)], [gateway, link(header)]]) {
      // The close may overtake the answer.
      assert.ok([431, NaN].includes(await statusOf(t, address, text)), address);
    }
  });

  await t.test("a new connection displaces a silent one", async (t) => {
    const limited = await cluster.addNode({ "push.address": "127.0.0.1:0", "push.max_connections": 1, "gateway.keys": "[]", "log.filter": "flotilla::node::admin=debug" });
    for (const [at, port] of ["admin", "push", "gateway"].entries()) {
      const [address, [, text, status]] = [limited.addresses[port], ports[at]];
      const silent = [];
      while (silent.length < 300) silent.push((await connection(t, address)).resume());
      assert.equal(await statusOf(t, address, text), status, port);
      await until("the end of the oldest", () => silent[0].closed);
      for (const stream of silent) stream.destroy();
    }
    assert.match(limited.output, /closed the oldest/);
  });

  await t.test("a comment in a file of keys is no key", async (t) => {
    writeFileSync(join(directory, "keys"), `#billing-service-key\n${KEY} # since May\n`);
    const settings = { "push.address": "127.0.0.1:0", "push.keys_file": join(directory, "keys"), "gateway.keys_file": join(directory, "keys") };
    const { addresses } = await cluster.addNode(settings);
    for (const [key, expected] of [["#billing-service-key", [401, 401]], [KEY, [200, 101]]]) {
      const header = `Authorization: Bearer ${key}\r\nX-Forwarded-For: 192.0.2.1\r\n`;
      assert.deepEqual([await statusOf(t, addresses.push, batch(header)), await statusOf(t, addresses.gateway, link(header))], expected);
    }
  });

  assert.equal(await statusOf(t, admin, drain()), 202);
});

test("the name of a namespace stays in its line of the log", async (t) => {
  const [node] = await start(t, 1, { "auth.namespaces": "*", "log.filter": "flotilla=debug" });
  const auth = { token: await tokenFor(node, { sub: "7", may_join: ["r*"] }) };
  const [socket] = await enter(t, node, ["/a\nERROR forged"], auth);
  assert.ok((await socket.emitWithAck("join", "r".repeat(5000))).error);
  await node.until("the warning", () => /room name is too long namespace="\/a\\nERROR forged"/.test(node.output));
  assert.doesNotMatch(node.output, /^ERROR forged/m);
});

test("the samples of the manual guard all namespaces, and let another origin poll", async (t) => {
  const [guide, production] = ["reference/http-api", "operations/deploying-with-systemd"].map((page) => readFileSync(path(`../docs/${page}.md`), "utf8"));
  const samples = [...`${guide}${production}`.matchAll(/^(?:auth\.)?namespaces = (.*)$/gm)].map(([, list]) => list);
  assert.deepEqual([...new Set(samples)], ['["*"]']);
  const [, origins] = /^cors_origins = (.*)$/m.exec(guide);
  const cluster = new Cluster();
  t.after(() => cluster.stop());
  const node = await cluster.addNode({ ...SETTINGS, apps: "gateway", "auth.namespaces": samples[0], "engine.cors_origins": origins });
  (await serve(t, cluster, { flotilla: { handover: "reconnect" } })).of("/orders");
  const stranger = open(t, `${node.url}/orders`);
  assert.equal((await until("a refusal", () => stranger.refusals[0])).data.code, "NoToken");
  await connect(t, node, { sub: "7" }, "/orders");
  const [origin] = JSON.parse(origins);
  const { headers } = await fetch(`${node.url}/socket.io/?EIO=4&transport=polling`, { headers: { origin } });
  assert.equal(headers.get("access-control-allow-origin"), origin);
});
