// docs/operations/troubleshooting.md: makes each mistake, and compares the page's texts with what the client, curl and the log say.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { once } from "node:events";
import { existsSync, mkdtempSync, readFileSync, rmSync } from "node:fs";
import { createServer, request } from "node:http";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { describe, test } from "node:test";
import { promisify } from "node:util";
import { SignJWT, generateKeyPair } from "jose";
import io2 from "socket.io-client-2";
import * as msgpack from "socket.io-msgpack-parser";
import { FLOTILLA, Process, path, startCluster } from "../../../workers/test/lib/cluster.mjs";
import { openBrowser } from "../../../workers/test/lib/pages.mjs";
import { until } from "../lib/until.mjs";
import { SECRET, SETTINGS, ok, open, start, tokenFor } from "./push.mjs";

/** @typedef {import("node:test").TestContext} Context */

const [PAGE] = readFileSync(path("../docs/operations/troubleshooting.md"), "utf8").split("\n## Why was a client disconnected?");
const [LOG_FLAG, CURL, TOKEN_CHECK] = [...PAGE.matchAll(/^```sh\n(.*)\n```/gm)].map(([, text]) => text);
const LOG = { "log.filter": LOG_FLAG.replace("--log ", "") };
const POLLING = { transports: ["polling", "websocket"] };

/** The rows whose first cell quotes texts. A heading stands before a line of dashes. */
const ROWS = [...PAGE.matchAll(/^\| (.*?) \| .*\n(?!\| ---)/gm)]
  .map(([line, cell]) => ({ line, texts: [...cell.matchAll(/`(.+?)`/g)].map(([, text]) => text), isSeen: false }))
  .filter(({ texts }) => texts.length > 0);

/**
 * Waits until `said` has each text that a row quotes.
 * @param {string} advice a part of exactly one row
 * @param {() => string | Promise<string>} said
 */
async function fitsRow(advice, said) {
  const rows = ROWS.filter(({ line }) => line.includes(advice));
  assert.equal(rows.length, 1, `rows with ${advice}`);
  const fits = (/** @type {string} */ text) => rows[0].texts.every((quoted) => text.includes(quoted));
  await until(rows[0].texts.join(", "), async () => fits(await said()), said);
  rows[0].isSeen = true;
}

/**
 * The first `connect_error` of a client, as the page prints it.
 * @param {ReturnType<typeof open>} client
 * @returns {Promise<string>}
 */
async function errorOf(client) {
  const error = await until("an error", () => client.refusals[0]);
  return `${error.message} ${JSON.stringify(error.data)} ${error.description}`;
}

/**
 * Runs the page's curl, and resolves to the status line, the headers and the body.
 * @param {string} url
 * @returns {Promise<string>}
 */
async function curl(url) {
  return (await promisify(execFile)("bash", ["-c", CURL.replace("http://127.0.0.1:3001", url)], { env: { PATH: process.env.PATH } })).stdout;
}

/**
 * Checks that both transports fail with the texts of the page's heading, and that the client keeps trying.
 * @param {Context} t
 * @param {string} url
 * @param {object} [options]
 */
async function failsAtHandshake(t, url, options) {
  for (const transport of ["polling", "websocket"]) {
    const client = open(t, url, {}, { transports: [transport], ...options });
    await until("a second attempt", () => client.refusals.length > 1);
    assert.equal(client.refusals[0].message, transport === "polling" ? "xhr poll error" : "websocket error");
    client.close();
  }
}

/**
 * @param {Context} t
 * @param {import("node:http").RequestListener} listener
 * @returns {Promise<string>} the server's URL
 */
async function serve(t, listener) {
  const server = createServer(listener).listen(0, "127.0.0.1");
  t.after(() => server.close().closeAllConnections());
  await once(server, "listening");
  return `http://127.0.0.1:${server.address().port}`;
}

/**
 * A proxy that passes no headers on.
 * @param {Context} t
 * @param {string} target
 * @param {string} [targetOfPosts]
 */
function proxy(t, target, targetOfPosts = target) {
  return serve(t, (incoming, response) => {
    const outgoing = request((incoming.method === "POST" ? targetOfPosts : target) + incoming.url, { method: incoming.method }, (answer) => {
      answer.on("error", () => response.destroy()).pipe(response.writeHead(answer.statusCode));
    });
    incoming.pipe(outgoing.on("error", () => response.destroy()));
  });
}

/**
 * @param {object} claims
 * @param {string} [secret]
 * @returns {Promise<string>}
 */
function sign(claims, secret = SECRET) {
  const token = new SignJWT({ sub: "7", exp: Math.floor(Date.now() / 1000) + 3600, ...claims });
  return token.setProtectedHeader({ alg: "HS256" }).sign(Buffer.from(secret));
}

/**
 * Checks that a client keeps losing its connection, and that the node's log fits a row.
 * @param {ReturnType<typeof open>} client
 * @param {Process} node
 * @param {string} advice
 */
async function loops(client, node, advice) {
  const reasons = [];
  client.on("disconnect", (reason) => reasons.push(reason));
  await until("two disconnects", () => reasons.length > 1, () => client.refusals);
  for (const reason of reasons) assert.match(reason, /^transport (close|error)$/);
  assert.deepEqual(client.refusals, []);
  client.close();
  await fitsRow(advice, () => node.output);
}

describe("the page for clients that do not connect", () => {
  const openContext = openBrowser();

  test("has the answers to a wrong address", async (t) => {
    const [[node], [stranger]] = await Promise.all([start(t, 1, LOG), start(t, 1, LOG)]);
    assert.match(await curl(node.url), /^HTTP\/1.1 200.*\n0\{"sid":/s);
    await failsAtHandshake(t, node.url.replace("http", "https"));
    await failsAtHandshake(t, node.url, { path: "/ws" });
    for (const url of [`${node.url}/ws`, `http://${node.addresses.admin}`, `http://${node.addresses.push}`]) {
      await fitsRow("`engine.path`", () => curl(url));
    }
    const crowded = open(t, node.url, {}, { ...POLLING, extraHeaders: { cookie: `a=${"x".repeat(30_000)}` } });
    await fitsRow("many cookies", () => errorOf(crowded));

    const old = io2(node.url, { forceNew: true, reconnection: false });
    t.after(() => old.close());
    assert.equal((await new Promise((resolve) => old.on("connect_error", resolve))).message, "xhr poll error");
    await fitsRow("allow_eio3", () => node.output);

    const withoutUpgrade = await proxy(t, node.url);
    assert.match(await curl(withoutUpgrade), /^HTTP\/1.1 200/);
    const upgrading = open(t, withoutUpgrade, {});
    await fitsRow("A proxy does not pass", () => errorOf(upgrading));
    const torn = open(t, await proxy(t, node.url, stranger.url), {}, POLLING);
    await fitsRow("separate clusters", async () => (await errorOf(torn)) + stranger.output);
    const silent = await serve(t, () => {});
    const waiting = open(t, silent, {}, { ...POLLING, timeout: 100 });
    await fitsRow("A firewall", () => errorOf(waiting));
  });

  test("has the answers of a node that takes no client", async (t) => {
    const cases = [
      ["lacks polling", { ...SETTINGS, "engine.transports": "websocket" }],
      ["was rejected by", { ...SETTINGS, "limits.address_rate": 1 }],
      ["limits.connection_rate", { ...SETTINGS, "limits.connection_rate": 1 }],
      ["Start your application", { "gateway.no_worker_timeout": "100ms" }],
    ];
    let node;
    for (const [advice, settings] of cases) {
      [node] = (await startCluster(t, 1, settings)).nodes;
      // On a busy machine, requests in a row stay below a rate of one in a second.
      await fitsRow(advice, async () => {
        const responses = await Promise.all([1, 2, 3].map(() => curl(node.url)));
        return responses.find((response) => !response.includes("200 OK")) ?? responses[0];
      });
    }
    await failsAtHandshake(t, node.url);

    const [first, ...others] = await start(t, 3, { "cluster.lease": "4s" });
    await Promise.all(others.map((other) => other.stop("SIGKILL")));
    await fitsRow("has not formed yet", () => curl(first.url));
    await failsAtHandshake(t, first.url);
  });

  test("has the errors of a page from another origin", async (t) => {
    const origin = await serve(t, (_request, response) => response.end());
    const page = await (await openContext(t)).newPage();
    await page.goto(origin);
    await page.addScriptTag({ path: path("../cluster-tests/js/node_modules/socket.io-client/dist/socket.io.js") });
    /** @type {(settings: object, transport: string) => Promise<string>} */
    const outcome = async (settings, transport) => {
      const [node] = (await startCluster(t, 1, { apps: "relay", ...settings })).nodes;
      const connect = ([url, transports]) =>
        new Promise((resolve) => {
          const socket = window.io(url, { transports, reconnection: false });
          socket.on("connect", () => resolve("connected")).on("connect_error", (error) => resolve(error.message));
        });
      return page.evaluate(connect, [node.url, [transport]]);
    };
    const [blocked, refused] = [await outcome({}, "polling"), await outcome({ "engine.check_origin": true }, "websocket")];
    await fitsRow("a CORS error", () => blocked);
    await fitsRow("check_origin", () => refused);
    for (const transport of POLLING.transports) {
      assert.equal(await outcome({ "engine.check_origin": true, "engine.cors_origins": origin }, transport), "connected");
    }
  });

  test("has the refusals, after which the client stops", async (t) => {
    const [node] = await start(t, 1, { ...LOG, "auth.audience": "shop" });
    /** @type {(advice: string, client: ReturnType<typeof open>) => Promise<void>} */
    const stops = async (advice, client) => {
      await fitsRow(advice, () => errorOf(client));
      assert.equal(client.active, false, advice);
    };
    const token = await tokenFor(node, { sub: "7" });
    await stops("as a namespace", open(t, `${node.url}/chat`, { token }));
    await stops("Pass `auth", open(t, node.url, {}, { query: { token }, extraHeaders: { authorization: `Bearer ${token}` } }));
    await stops("some other string", open(t, node.url, { token: JSON.stringify({ token }) }));
    await stops("not in `auth.secrets`", open(t, node.url, { token: await sign({ aud: "shop" }, "another-secret-0123456789abcdefg") }));
    await stops("names the claim", open(t, node.url, { token: await sign({ aud: "bank" }) }));
    await stops("a function that gets", open(t, node.url, { token: await sign({ aud: "shop", exp: 1 }) }));

    const first = open(t, node.url, { token });
    await until("a connection", () => first.connected);
    const second = first.io.socket("/kept", { auth: { token: await tokenFor(node, { sub: "8" }) } });
    const other = await new Promise((resolve) => second.on("connect_error", resolve));
    await fitsRow("another user", () => other.data.code);
    await ok(node, "revoke", { sub: "7" });
    await stops("has [revoked]", open(t, node.url, { token }));

    const sessions = { apps: "relay", "session.sources": "auth", "session.secrets": SECRET, "session.required": true };
    const [{ url }] = (await startCluster(t, 1, sessions)).nodes;
    const errors = await Promise.all([{}, { session: "s:id.wrong" }].map((auth) => errorOf(open(t, url, auth))));
    await fitsRow("has sent no [session]", () => errors.join());
  });

  test("has the log lines of a client that tries again and again", async (t) => {
    const [node] = await start(t, 1, LOG);
    const auth = { token: await sign({}) };
    await loops(open(t, node.url, auth, { parser: msgpack }), node, "different parsers");
    await loops(open(t, node.url, { token: await sign({ nbf: Math.floor(Date.now() / 1000) + 280 }) }), node, "`nbf`");
    const large = open(t, node.url, auth).on("connect", () => large.emit("note", "x".repeat(1_100_000)));
    await loops(large, node, "an oversized event");

    const provider = await serve(t, (_request, response) => response.writeHead(500).end());
    const [keyless] = await start(t, 1, { ...LOG, "auth.jwks": provider, "auth.issuer": "provider", "auth.audience": "shop" });
    const claims = new SignJWT({ sub: "7", iss: "provider", aud: "shop" }).setExpirationTime("1h");
    const token = await claims.setProtectedHeader({ alg: "ES256", kid: "1" }).sign((await generateKeyPair("ES256")).privateKey);
    await loops(open(t, keyless.url, { token }), keyless, "load the provider's keys");
    await keyless.until("the problem", async () => (await keyless.status()).problems.some((problem) => problem.includes("auth.jwks")));
  });

  test("says what flotilla dev logs, and what its token check prints", async (t) => {
    const cwd = mkdtempSync(join(tmpdir(), "flotilla-troubleshooting-"));
    const ports = ["listen", "admin", "push", "gateway"].flatMap((port) => ["--set", `${port}.address=127.0.0.1:0`]);
    const node = new Process(FLOTILLA, ["dev", ...ports, "--set", "gateway.no_worker_timeout=100ms"], {}, { cwd });
    t.after(() => node.stop("SIGKILL").then(() => rmSync(cwd, { recursive: true })));
    const file = join(cwd, ".flotilla/addresses.json");
    await node.until("its start", () => node.output.includes("ready for development") && existsSync(file));
    const url = `http://${JSON.parse(readFileSync(file, "utf8")).listen}`;
    await loops(open(t, url, {}), node, "--no-workers");

    const TOKEN = await sign({ sub: "the-user" });
    const cause = "its signature fits no key";
    assert.match(await errorOf(open(t, url, { token: TOKEN })), RegExp(cause));
    await node.until("the refusal", () => node.output.includes(cause));
    const check = new Process("bash", ["-c", TOKEN_CHECK.replace("flotilla", FLOTILLA)], { TOKEN }, { cwd });
    assert.equal(await check.ended, 1);
    for (const text of [cause, "the-user"]) assert.match(check.output, RegExp(text));
  });

  test("quotes no text that these tests have not seen", () => {
    assert.ok(ROWS.length > 20);
    assert.deepEqual(ROWS.filter(({ isSeen }) => !isSeen).map(({ line }) => line), []);
  });
});
