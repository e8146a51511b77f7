// A Python application decides each handshake as it does on its own server, and its options need no setting.

import assert from "node:assert/strict";
import { createHmac } from "node:crypto";
import { describe, test } from "node:test";
import { Manager } from "socket.io-client";
import { ask, connect, next, open } from "../lib/clients.mjs";
import { startCluster, until } from "../lib/cluster.mjs";
import { FRIEND, STRANGER, UPGRADE, VISITORS, assertSameHandshakes, openPacketOf, send } from "../lib/handshakes.mjs";
import { launch } from "../lib/launch.mjs";
import { connectFrame, verdictOf } from "../lib/scripted-server.mjs";
import { WELCOME, scriptedNode } from "../lib/scripted.mjs";

const KINDS = ["fastapi", "flask in fastapi", "threading", "gevent", "eventlet", "aiohttp", "sanic", "tornado"];
const POLLING = "/socket.io/?EIO=4&transport=polling";
const WEBSOCKET = "/socket.io/?EIO=4&transport=websocket";
const VISITORS_WITH_LOGIN = {
  ...VISITORS,
  "same origin": { headers: { origin: "http://app.example" } },
  "wrong login": { headers: { origin: FRIEND }, query: "login=wrong" },
};

/** The arguments of the event `configure`. Each assignment stays for the later ones. */
const SETUPS = {
  "no options": [{}, false],
  "a list of origins, a cookie, pings and a size limit": [
    { cors_allowed_origins: [FRIEND], cookie: "io", ping_interval: 30, ping_timeout: 9, max_http_buffer_size: 5e6 },
    false,
  ],
  "CORS from middleware": [{ cors_allowed_origins: [] }, true],
  "any origin, without credentials and upgrades": [
    { cors_allowed_origins: "*", cors_credentials: false, allow_upgrades: false },
    false,
  ],
  "a function for origins": [{ cors_allowed_origins: "function", cors_credentials: true }, false],
};

/** Leaves out the requests to which the official server has no proper response. */
function comparison(kind, setup) {
  // The adapter takes no WebSocket. Tornado's handler cannot call a function, and is silent if the engine refuses.
  const lacksWebSocket = kind === "flask in fastapi" || (kind === "tornado" && /no options|function/.test(setup));
  const visitors = { ...VISITORS_WITH_LOGIN };
  if (kind === "tornado" && /list/.test(setup)) delete visitors["same origin"];
  return { visitors, skipped: lacksWebSocket ? /WebSocket/ : undefined, ignoredHeaders: ["etag"] };
}

async function startWorker(t, cluster, env) {
  const worker = launch(t, "python -m flotilla_socketio handshakes.py", env, cluster);
  t.after(() => t.error && t.diagnostic(worker.output));
  await worker.says(/this process becomes a worker/);
  await worker.untilStarted("the link", () => cluster.nodes[0].metric("flotilla_workers"));
  return worker;
}

async function start(t, settings, options, KIND = "fastapi") {
  const cluster = await startCluster(t, 1, settings);
  const worker = await startWorker(t, cluster, { KIND, OPTIONS: JSON.stringify(options) });
  return { url: cluster.nodes[0].url, ownPort: await worker.url(), worker, cluster };
}

/** Resolves to a worker with a scripted link, whose handshakes have a short deadline and a low limit. */
async function startScripted(t, KIND) {
  const node = await scriptedNode(t);
  const env = { KIND, LOW_LIMITS: "1", FLOTILLA_HANDOVER: "seamless", FLOTILLA_URL: node.workersUrl };
  const worker = launch(t, "python -m flotilla_socketio handshakes.py", env);
  t.after(() => t.error && t.diagnostic(worker.output));
  await worker.says(/this process becomes a worker/);
  return { worker, link: await node.link({ heartbeat_ms: 200 }) };
}

const withLogin = (login, headers = { host: "app.example" }) => ({ url: `${POLLING}&login=${login}`, headers });

/** Sends a socket whose request the worker has not kept. */
function sendStored(link, number, stage, details) {
  const frame = connectFrame(number, { stage, c: number });
  Object.assign(frame[7], { issued: Date.now() }, details);
  link.send(frame);
}

const allowedOrigin = async (url, origin) =>
  (await send(url + POLLING, { headers: { origin } })).headers["access-control-allow-origin"];
const upgradeStatus = async (url, origin) => (await send(url + WEBSOCKET, { headers: { ...UPGRADE, origin } })).status;

describe("a Python application", { concurrency: 2 }, () => {
  for (const KIND of KINDS) {
    test(`responds as on its own server: ${KIND}`, { concurrency: 1 }, async (t) => {
      const original = launch(t, "python handshakes.py", { KIND });
      const { url, ownPort, worker, cluster } = await start(t, {}, {}, KIND);
      const official = await original.url();
      const controls = [await connect(t, official, { transports: ["polling"] }), await connect(t, url)];

      for (const [setup, args] of Object.entries(SETUPS)) {
        await t.test(setup, async () => {
          await Promise.all(controls.map((control) => ask(control, "configure", ...args)));
          const seen = await assertSameHandshakes({ official, nodes: cluster.nodes, ownPort }, comparison(KIND, setup));
          assert.ok(seen["no origin: polling handshake"].headers.includes("x-frame-options: DENY"));
          assert.equal(seen["wrong login: polling handshake"].status, 401);
          assert.equal(seen["friend: polling handshake"].status, setup === "no options" ? 400 : 200);
        });
      }

      await t.test("a ticket is spent once, also for a connection that leaves its first namespace", async (t) => {
        for (const [place, base] of Object.entries({ node: url, port: ownPort })) {
          for (const transport of KIND === "flask in fastapi" && place === "port"
            ? ["polling"]
            : ["polling", "websocket"]) {
            const ticket = `${place}-${transport}`;
            const options = { transports: [transport], query: { ticket }, reconnection: false };
            const manager = new Manager(base, options);
            const first = manager.socket("/");
            t.after(() => manager.engine.close());
            assert.equal(await ask(first, "who"), ticket);
            // The client would close the connection with its last socket.
            manager.engine.write("1");
            assert.equal(await ask(manager.socket("/other"), "who"), ticket);
            await assert.rejects(connect(t, base, options));
          }
        }
      });

      await t.test("an exception in the middleware gives status 500, and the worker goes on", async () => {
        assert.doesNotMatch(worker.output, /need these settings|a node of version|refused a handshake/);
        assert.equal((await send(`${url}${POLLING}&login=crash`)).status, 500);
        await worker.says(/the login has crashed/);
        assert.equal(await ask(controls[1], "size", "abc"), 3);
      });

      if (["threading", "gevent", "eventlet"].includes(KIND)) {
        await t.test("middleware that blocks holds up neither events nor other handshakes", async (t) => {
          open(t, url, { query: { login: "slow" } });
          await worker.says(/the login blocks/);
          assert.equal(await ask(controls[1], "size", "abc"), 3);
          assert.equal(await ask(await connect(t, url), "who"), "guest");
        });
      }
    });
  }

  test("has its options with nothing pasted, and each connection keeps those of its handshake", async (t) => {
    const { url, worker } = await start(t, {}, { max_http_buffer_size: 5e6, transports: ["websocket"] });
    const early = await connect(t, url);
    assert.equal(await ask(early, "size", "x".repeat(2e6)), 2e6);
    assert.equal((await send(url + POLLING)).status, 400);

    await ask(early, "configure", { max_http_buffer_size: 10_000 }, false);
    const late = await connect(t, url);
    late.emit("size", "x".repeat(20_000));
    await next(late, "disconnect");
    assert.equal(await ask(early, "size", "x".repeat(2e6)), 2e6);
    assert.doesNotMatch(worker.output, /settings/);
  });

  test("has its options in place of older settings, and the settings where it has no option", async (t) => {
    const settings = {
      "engine.max_payload_bytes": 2e6,
      "engine.ping_interval": '"7s"',
      "engine.ping_timeout": '"8s"',
      "engine.cors_origins": JSON.stringify([STRANGER]),
      "engine.allow_eio3": true,
    };
    const { url, ownPort } = await start(t, settings, { max_http_buffer_size: 1e7, ping_interval: 25 });
    const { maxPayload, pingInterval, pingTimeout } = openPacketOf(await send(url + POLLING));
    assert.deepEqual([maxPayload, pingInterval, pingTimeout], [1e7, 25_000, 8000]);
    for (const base of [url, ownPort]) {
      assert.ok(openPacketOf(await send(`${base}/socket.io/?EIO=3&transport=polling&b64=1`)));
      assert.deepEqual([await allowedOrigin(base, STRANGER), await upgradeStatus(base, STRANGER)], [[STRANGER], 101]);
      assert.deepEqual([await allowedOrigin(base, FRIEND), await upgradeStatus(base, FRIEND)], [undefined, 403]);
      const headers = { origin: STRANGER, "access-control-request-method": "POST" };
      const preflight = await send(base + POLLING, { method: "OPTIONS", headers });
      assert.deepEqual(preflight.headers["access-control-allow-origin"], [STRANGER]);
    }

    const control = await connect(t, url);
    for (const origins of [[FRIEND], []]) {
      await ask(control, "configure", { cors_allowed_origins: origins }, origins.length === 0);
      for (const base of [url, ownPort])
        assert.deepEqual(
          [await allowedOrigin(base, STRANGER), await allowedOrigin(base, FRIEND)],
          [undefined, [FRIEND]],
        );
    }
  });

  for (const KIND of ["fastapi", "threading"]) {
    test(`passes check_origin with an origin that it names, but not with a wildcard: ${KIND}`, async (t) => {
      const options = { cors_allowed_origins: [FRIEND], transports: ["websocket"] };
      const { url, worker } = await start(t, { "engine.check_origin": true }, options, KIND);
      const control = await connect(t, url);
      assert.equal(await upgradeStatus(url, FRIEND), 101);
      assert.doesNotMatch(worker.output, /not an accepted origin|Invalid transport|unsupported version/);
      assert.notEqual(await upgradeStatus(url, STRANGER), 101);
      await ask(control, "configure", { cors_allowed_origins: "*" }, false);
      assert.notEqual(await upgradeStatus(url, "https://other.example"), 101);
    });
  }

  test("keeps its headers and its scheme if another worker than that of the port gets the connection", async (t) => {
    const settings = { "gateway.placement": '"single"' };
    const options = { cors_allowed_origins: [FRIEND], cookie: "io" };
    const { url, ownPort, cluster } = await start(t, settings, options);
    await connect(t, url);
    const env = { KIND: "fastapi", OPTIONS: JSON.stringify(options) };
    const official = await launch(t, "python handshakes.py", env).url();
    const standby = await startWorker(t, cluster, env);
    await assertSameHandshakes({ official, nodes: cluster.nodes, ownPort: await standby.url() });
    // uvicorn trusts a proxy on its own machine, and the nodes do not.
    const extraHeaders = { "x-forwarded-for": "203.0.113.9", "x-forwarded-proto": "https" };
    for (const base of [ownPort, await standby.url()])
      assert.equal(await ask(await connect(t, base, { extraHeaders }), "scheme"), "wss");
  });

  test("opens no connection for a preflight with an Upgrade header at its own port", async (t) => {
    const { ownPort } = await start(t, { "engine.cors_origins": JSON.stringify([FRIEND]) }, {}, "threading");
    const request = { method: "OPTIONS", headers: { ...UPGRADE, origin: FRIEND } };
    assert.equal((await send(`${ownPort}${WEBSOCKET}&login=preflight`, request)).status, 204);
  });

  test("lets the proof of a worker's port excuse only a refusal of a new client's credentials", async (t) => {
    const { link } = await startScripted(t, "threading");
    const proof = createHmac("sha256", WELCOME.proxy_secret).update("flotilla-passed:").digest("hex");
    const headers = { "flotilla-passed": `${proof}:` };
    const spent = withLogin("wrong", headers);
    assert.equal((await verdictOf(link, spent)).keeps_request, true);
    assert.equal((await verdictOf(link, { ...spent, method: "POST" })).status, 401);
    assert.equal((await verdictOf(link, withLogin("busy", headers))).status, 429);

    sendStored(link, 1, 0, spent);
    await until("the verdict", () => link.frames.some(([kind]) => kind === "accept"));
    assert.ok(!link.frames.some(([kind]) => kind === "close"));
    sendStored(link, 4, 2, withLogin("right", headers));
    await until("the takeover", () => link.frames.some(([kind, number]) => kind === "accept" && number === 4));
    sendStored(link, 2, 2, spent);
    assert.equal((await link.take("close"))[1], 2);
    sendStored(link, 3, 0, { ...spent, issued: Date.now() - 3_600_000 });
    assert.equal((await link.take("close"))[1], 3);
  });

  for (const KIND of ["fastapi", "tornado"]) {
    test(`cancels a handshake that waits too long, and responds with 504: ${KIND}`, async (t) => {
      const { worker, link } = await startScripted(t, KIND);
      assert.equal((await verdictOf(link, withLogin("waits"))).status, 504);
      await worker.says(/the login is cancelled/);
      sendStored(link, 1, 2, withLogin("waits"));
      await link.take("close");
      assert.equal((await verdictOf(link, withLogin("right"))).keeps_request, true);
    });
  }

  test("responds with 504 for a thread that blocks too long, and with 503 if too many do", async (t) => {
    const { link } = await startScripted(t, "threading");
    assert.equal((await verdictOf(link, withLogin("slow"))).status, 504);
    assert.equal((await verdictOf(link, withLogin("right"))).keeps_request, true);
    sendStored(link, 1, 2, withLogin("slow"));
    await link.take("close");
    assert.equal((await verdictOf(link, withLogin("right"))).status, 503);
  });

  test("answers a node of 0.2.0, and warns once that it ignores the options", async (t) => {
    const node = await scriptedNode(t);
    const worker = launch(t, "python -m flotilla_socketio handshakes.py", {
      KIND: "aiohttp",
      FLOTILLA_URL: node.workersUrl,
    });
    const link = await node.link();
    assert.deepEqual([link.hello.allow_request, link.hello.answers_requests], [true, true]);
    const verdictOn = async (id, headers) => {
      link.send([
        "request",
        1,
        { id, url: POLLING, method: "GET", headers, address: "127.0.0.1", port: 0, secure: false },
      ]);
      return (await link.take("verdict"))[2];
    };
    assert.equal((await verdictOn("first", {})).keeps_request, true);
    assert.equal((await verdictOn("second", { host: "app.example", origin: STRANGER })).status, 400);
    await worker.says(/is not an accepted origin/);
    assert.equal(worker.output.match(/a node of version 0.2.0 ignores the options/g).length, 1);
  });
});
