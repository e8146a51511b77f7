// Each call of push on three nodes, and bad calls.

import assert from "node:assert/strict";
import { execFileSync, spawnSync } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { request as requestByTls } from "node:https";
import { connect as dial } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { after, before, test } from "node:test";
import { Cluster, FLOTILLA } from "../../../workers/test/lib/cluster.mjs";
import { until, within } from "../lib/until.mjs";
import { KEY, SECRET, SETTINGS, call, connect, heardBy, note, ok, start, tokenFor } from "./push.mjs";

const [, narrowKey, narrowHash] = /key: +(\S+)\nhash: (\S+)/.exec(execFileSync(FLOTILLA, ["key"]));
const everyone = { everyone: true };
const endings = [];
let nodes;

before(async () => {
  const keys = `["${KEY}", { key = "${narrowHash}", scopes = ["emit"], namespaces = ["/kept"] }]`;
  const settings = { "push.keys": keys, "session.index": "team", "log.filter": "flotilla=trace" };
  nodes = await start({ after: (end) => endings.push(end) }, 3, settings);
});
after(() => Promise.all(endings.map((end) => end())));

/** One client at each node. */
async function crew(t) {
  await until("an empty cluster", async () => (await ok(nodes[0], "sockets", { to: everyone })).total === 0);
  const claims = [
    { sub: 7, session: { team: 1 }, rooms: ["deck"] },
    { sub: "7", session: { team: 2, cook: true } },
    { sub: "8", session: { team: 1 }, rooms: ["deck", "galley"] },
  ];
  return Promise.all(claims.map((claim, at) => connect(t, nodes[at], claim)));
}

test("an emit reaches exactly its target, from any node", async (t) => {
  const clients = await crew(t);
  const targets = [
    [{ session: { user: "7" } }, [0, 1]],
    [{ session: { user: "7", team: 1 } }, [0]],
    [{ session: { user: 7 } }, [0, 1]],
    [{ rooms: ["deck"], session: { user: 8 } }, [2]],
    [{ session: { user: "07" } }, []],
    [{ rooms: ["user:8", clients[1].id] }, [1, 2]],
    [{ rooms: ["deck"], except: ["galley"] }, [0]],
    [{ everyone: true, session: { cook: true } }, [1]],
    [{ everyone: true }, [0, 1, 2]],
    [{ rooms: [] }, []],
  ];
  for (const [at, [to, reached]] of targets.entries()) {
    assert.deepEqual(await ok(nodes[at % 3], "emit", note(to, "x")), {});
    const expected = clients.map((_, index) => (reached.includes(index) ? ["x"] : []));
    assert.deepEqual(await heardBy(nodes[0], clients), expected, JSON.stringify(to));
  }
  assert.match((await ok(nodes[0], "emit", note({ session: { team: "1" } }, "x"))).hint, /"1" does not match 1/);
  assert.equal(await nodes[0].metric("flotilla_push_filter_hints_total"), 1);
  assert.deepEqual(await heardBy(nodes[0], clients), [[], [], []]);
  assert.equal((await call(nodes[0], "emit", { ...note({ rooms: ["galley"] }, "v"), volatile: true })).status, 202);
  await until("the volatile emit", () => clients[2].heard.includes("v"));
  const calls = ["nobody", "galley"].map((room) => ({ emit: { ...note({ rooms: [room] }, "w"), volatile: true } }));
  assert.equal((await call(nodes[0], "batch", { calls: [...calls, { emit: note({ rooms: ["galley"] }) }] })).status, 400);
  assert.equal((await call(nodes[0], "batch", { calls })).status, 202);
  await until("the volatile batch", () => clients[2].heard.includes("w"));
});

test("ask returns the acks with their sockets, users and binary data, and says if one is missing", async (t) => {
  const clients = await crew(t);
  for (const client of clients.slice(0, 2)) client.on("turn", (bytes, ack) => ack(Buffer.from(bytes).reverse()));
  const placeholder = [{ _placeholder: true, num: 0 }];
  const ask = { event: "turn", args: placeholder, attachments: ["AQID"] };
  const byId = (one, other) => (one.id < other.id ? -1 : 1);
  const answers = clients.slice(0, 2).map(({ id }) => ({ id, user: "7", args: placeholder, attachments: ["AwIB"] }));
  for (const node of nodes) {
    const both = await ok(node, "ask", { ...ask, to: { rooms: ["user:7"] }, timeout_ms: 30_000 });
    assert.deepEqual({ ...both, answers: both.answers.sort(byId) }, { answers: answers.sort(byId), complete: true });
  }
  const silent = await ok(nodes[0], "ask", { ...ask, to: { rooms: ["user:8"] }, timeout_ms: 50 });
  assert.deepEqual(silent, { answers: [], complete: false });
  assert.deepEqual(await ok(nodes[0], "ask", { ...ask, to: { rooms: ["nobody"] } }), { answers: [], complete: true });
});

test("ask names the user of a client that answers and leaves", async (t) => {
  const clients = await crew(t);
  for (const client of clients) client.on("last word", (ack) => (ack(client.id), client.disconnect()));
  const users = Object.fromEntries(clients.map(({ id }, at) => [id, ["7", "7", "8"][at]]));
  await heardBy(nodes[0], clients);
  const { answers } = await ok(nodes[0], "ask", { to: everyone, event: "last word", timeout_ms: 30_000 });
  assert.deepEqual(Object.fromEntries(answers.map(({ id, user }) => [id, user])), users);
  for (const { id, args } of answers) assert.deepEqual(args, [id]);
});

test("each write of a batch sees the ones before it, and a batch with a bad call has no effect", async (t) => {
  const clients = await crew(t);
  const calls = [
    { set_session: { to: { rooms: ["galley"] }, set: { team: 2 }, remove: ["cook"] } },
    { join: { to: { session: { team: 2 } }, rooms: ["mess"] } },
    { emit: note({ rooms: ["mess"] }, "first") },
    { leave: { to: { session: { user: "7" } }, rooms: ["mess"] } },
    { emit: note({ rooms: ["mess"] }, "second") },
  ];
  const bad = await call(nodes[0], "batch", { calls: [...calls, { emit: note({ session: { cook: true } }, "x") }] });
  assert.match(bad.error.message, /^calls\[5\].*session\.index/);
  assert.deepEqual(await heardBy(nodes[0], clients), [[], [], []]);
  await ok(nodes[0], "batch", { calls });
  assert.deepEqual(await heardBy(nodes[1], clients), [[], ["first"], ["first", "second"]]);

  const reason = once(clients[2], "disconnect");
  await ok(nodes[0], "disconnect", { to: { rooms: ["mess"] } });
  assert.equal((await within("the disconnect", reason))[0], "io server disconnect");
  assert.deepEqual(await heardBy(nodes[0], clients.slice(0, 2)), [[], []]);
});

test("sockets counts users, and lists each socket once in its pages", async (t) => {
  const clients = await crew(t);
  await heardBy(nodes[1], clients);
  assert.deepEqual(await ok(nodes[1], "sockets", { to: everyone, limit: 0 }), { total: 3, users: 2, sockets: [], next: null });
  const first = await ok(nodes[1], "sockets", { to: everyone, limit: 2 });
  const second = await ok(nodes[2], "sockets", { to: everyone, limit: 2, after: first.next });
  assert.deepEqual([second.total, second.users], [3, 2]);
  assert.deepEqual(await ok(nodes[1], "sockets", { to: everyone, limit: 2, count: false }), { ...first, total: -1, users: -1 });
  const rows = [...first.sockets, ...second.sockets];
  assert.deepEqual([rows.map(({ id }) => id).sort(), second.next], [clients.map(({ id }) => id).sort(), null]);
  const { rooms, session } = rows.find(({ id }) => id === clients[0].id);
  assert.deepEqual([rooms.filter((room) => room !== clients[0].id).sort(), session], [["deck", "user:7"], { team: 1, user: "7" }]);
});

test("an idempotency key holds on all nodes, for one body and one caller", async (t) => {
  const client = await connect(t, nodes[0], { sub: "1" }, "/kept");
  const [body, key] = [note({ namespace: "/kept", ...everyone }, "once"), { "idempotency-key": "a" }];
  const answers = await Promise.all(nodes.map((node) => ok(node, "emit", body, key)));
  assert.equal(answers.filter(({ repeated }) => repeated).length, 2);
  assert.equal((await call(nodes[1], "emit", { ...body, args: [] }, key)).error.code, "KeyReused");
  assert.deepEqual(await ok(nodes[1], "emit", body, { ...key, authorization: `bearer ${narrowKey}` }), {});
  assert.deepEqual(await heardBy(nodes[0], [client]), [["once", "once"]]);
  assert.deepEqual(await ok(nodes[0], "batch", { calls: [] }, key), {}, "an empty batch needs no scope, and stores no key");
});

test("a bad call names its cause, is counted, and reaches nobody", async (t) => {
  const clients = await crew(t);
  const [emit, narrow] = [note(everyone, "x"), { authorization: `Bearer ${narrowKey}` }];
  const cases = [
    ["emit", emit, { authorization: "Bearer wrong" }, 401, "BadKey", /push\.keys/],
    ["emit", emit, { authorization: `Bearer ${narrowHash}` }, 401, "BadKey", /push\.keys/],
    ["emit", emit, narrow, 403, "Forbidden", /namespace "\/"/],
    ["token", { sub: "1" }, narrow, 403, "Forbidden", /scope token/],
    ["batch", { calls: [{ disconnect: { to: { namespace: "/kept", ...everyone } } }] }, narrow, 403, "Forbidden", /calls\[0\].*manage/],
    ["publish", emit, {}, 404, "UnknownCall", /emit, ask/],
    ["emit", note({ namespace: "/typo", ...everyone }), {}, 404, "UnknownNamespace", /to\.namespace/],
    ["emit", { event: "note" }, {}, 400, "BadTarget", /^to: /],
    ["emit", '{"to": ', {}, 400, "BadRequest", /invalid JSON/],
    ["emit", note({ rooms: Array(100_001).fill("a") }), {}, 400, "BadRequest", /to\.rooms.*100000/],
    ["emit", note(everyone, "x".repeat(24 * 2 ** 20)), {}, 413, "TooLarge", /push\.max_body_bytes/],
    ["emit", { ...emit, volatile: true }, { "idempotency-key": "v" }, 400, "NotReplicated", /volatile/],
    ["set_session", { to: everyone, set: { a: "x".repeat(70_000) } }, {}, 413, "TooLarge", /session\.max_bytes/],
  ];
  const counted = await nodes[2].metric("flotilla_push_errors_total");
  for (const [name, body, headers, status, code, message] of cases) {
    const answer = await call(nodes[2], name, body, headers);
    assert.deepEqual([answer.status, answer.error.code, answer.error.happened], [status, code, "no"]);
    assert.match(answer.error.message, message);
  }
  assert.equal((await nodes[2].metric("flotilla_push_errors_total")) - counted, cases.length);
  assert.deepEqual(await heardBy(nodes[0], clients), [[], [], []]);
});

test("ordinary forms of a request work, while other callers have stopped sending", async (t) => {
  const clients = await crew(t);
  const [host, port] = nodes[0].addresses.push.split(":");
  const stalled = dial(port, host);
  stalled.write(`POST /v1/emit HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer ${KEY}\r\nContent-Length: 99\r\n\r\n{`);
  const silent = dial(port, host);
  const forms = [[], ["-H", "Content-Type: application/json; charset=UTF-8"], ["-H", "Transfer-Encoding: chunked"], ["-H", "Expect: 100-continue"], ["--http1.0"]];
  for (const form of forms) {
    const input = `\ufeff${JSON.stringify(note({ rooms: ["galley"] }, "é"), null, 2)}\r\n`;
    const args = ["-s", ...form, "-H", `Authorization: Bearer ${KEY}`, "--data-binary", "@-", `${host}:${port}/v1/emit`];
    assert.equal(execFileSync("curl", args, { input, encoding: "utf8" }), "{}");
  }
  assert.deepEqual(await heardBy(nodes[0], clients), [[], [], forms.map(() => "é")]);
  assert.match(await within("the end of the stalled call", text(stalled)), /^HTTP\/1.1 408.*SlowBody/s);
  assert.equal(await within("the end of the silent connection", text(silent)), "");
});

test("flotilla push prints the answer, or the error", () => {
  const push = (key, ...args) => {
    const env = { FLOTILLA_PUSH_URL: nodes[0].addresses.push, FLOTILLA_PUSH_KEY: key };
    const { status, stdout, stderr } = spawnSync(FLOTILLA, ["push", ...args], { env, input: '{"to": {"rooms": []}}', encoding: "utf8" });
    return `${status} ${stdout}${stderr}`;
  };
  assert.equal(push(KEY, "disconnect", "-"), "0 {}\n");
  const withKey = () => push(KEY, "emit", '{"to": {"rooms": ["nobody"]}, "event": "e"}', "--idempotency-key", "zoë-81");
  assert.deepEqual([withKey(), withKey()], ["0 {}\n", '0 {"repeated":true}\n']);
  assert.match(push(KEY, "emit", "-"), /^1 flotilla: 400 BadRequest: event: is missing/);
  assert.match(push("", "emit", "{}"), /^1 flotilla: 401 BadKey.*FLOTILLA_PUSH_KEY/);
  assert.match(push(KEY, "emit", "{}", "--url", nodes[0].addresses.admin), /^1 .*is not the push\.address/);
});

test("no log or metric has a key, a secret or a token", async (t) => {
  const token = await tokenFor(nodes[0], { sub: "1" });
  const client = await connect(t, nodes[0], { sub: "1" });
  for (const node of nodes) {
    const shown = node.output + (await (await fetch(`http://${node.addresses.admin}/metrics`)).text());
    for (const secret of [KEY, narrowKey, SECRET, token.split(".")[0], client.auth.token]) assert.ok(!shown.includes(secret), secret);
  }
});

test("openapi.json needs no key, and has the indexed keys of the node", async () => {
  const { components } = await (await fetch(`http://${nodes[0].addresses.push}/v1/openapi.json`)).json();
  assert.deepEqual(components.schemas.Target.anyOf[1].properties.session.anyOf, [{ required: ["user"] }, { required: ["team"] }]);
});

test("the port has the certificate of listen.tls", async (t) => {
  const directory = mkdtempSync(join(tmpdir(), "flotilla-push-"));
  const [cluster, certificate, key] = [new Cluster(), join(directory, "certificate.pem"), join(directory, "key.pem")];
  t.after(() => cluster.stop().then(() => rmSync(directory, { recursive: true })));
  const extensions = ["-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=CA:FALSE"];
  const files = ["-keyout", key, "-out", certificate];
  execFileSync("openssl", ["req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=test", ...extensions, ...files], { stdio: "pipe" });
  await cluster.start(1, { ...SETTINGS, "listen.tls.certificate": certificate, "listen.tls.key": key });
  const [url, body] = [`https://${cluster.nodes[0].addresses.push}`, JSON.stringify(note(everyone, "x"))];
  const options = { method: "POST", ca: readFileSync(certificate), headers: { authorization: `Bearer ${KEY}` } };
  const [response] = await once(requestByTls(`${url}/v1/emit`, options).end(body), "response");
  assert.equal(await text(response), "{}");
  const env = { FLOTILLA_PUSH_KEY: KEY, SSL_CERT_FILE: certificate };
  assert.equal(execFileSync(FLOTILLA, ["push", "emit", body, "--url", url], { env, encoding: "utf8" }), "{}\n");
});
