// Who answers HTTP at a standby while the nodes or the active worker are out of reach. The test plays both of them.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import http from "node:http";
import https from "node:https";
import net from "node:net";
import { hostname } from "node:os";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { describe, test } from "node:test";
import { WebSocket } from "ws";
import { Cluster, until, within } from "../lib/cluster.mjs";
import { startKeyed } from "../lib/keyed.mjs";
import { reservedPort } from "../lib/ports.mjs";
import { scriptedNode } from "../lib/scripted.mjs";

const OPENSSL = "req -x509 -newkey ed25519 -nodes -subj /CN=shop.example -keyout -";
const PEM = execFileSync("openssl", OPENSSL.split(" "), { stdio: "pipe" });
const lease = (isActive) => ["lease", 600_000, isActive, isActive ? 1 : null];
const CONNECTION = { id: "c", protocol: 4, transport: "websocket", address: "127.0.0.1", secure: false, issued: 0 };
const DETAILS = {
  ...CONNECTION,
  port: 0,
  url: "/socket.io/?EIO=4&transport=polling",
  headers: {},
  query: {},
  remote: true,
  epoch: 1,
};

/** Resolves to `server` with its `url`, and with the connections that it has `accepted`. */
async function listen(t, server, scheme = "http") {
  const accepted = [];
  server.on("connection", (socket) => accepted.push(socket.on("error", () => socket.destroy())));
  t.after(() => (server.close(), accepted.forEach((socket) => socket.destroy())));
  // A test closes the server, and expects that its port then refuses connections.
  await once(server.listen(await reservedPort(t), "127.0.0.1"), "listening");
  return Object.assign(server, { accepted, url: `${scheme}://127.0.0.1:${server.address().port}` });
}

const answering = (name) => http.createServer((request, response) => text(request).then(() => response.end(name)));

/** Links a standby. While `link.activeUrl` is set, that is the answer to its questions for the active worker. */
async function linkStandby(node, activeUrl) {
  const link = Object.assign(await node.link({ placement: "single" }), { activeUrl, questions: 0 });
  link.ws.on("message", (message) => {
    const frames = [JSON.parse(message)].flat().filter(Array.isArray);
    for (const [, , , ask] of frames.filter(([kind]) => kind === "server_emit")) {
      link.questions += 1;
      if (!link.activeUrl) continue;
      link.send(["answer", ask, [{ url: link.activeUrl, machine: hostname() }], 0], ["answered", ask, true]);
    }
  });
  /** Resolves when the standby has read all earlier frames. */
  link.sync = () => (link.send(["server_event", "/", ["$flotilla:active"], 1]), link.take("server_answer"));
  link.setActive = (url) => ((link.activeUrl = url), link.sync());
  link.send(lease(false));
  await link.sync();
  return link;
}

async function startStandby(t, kind, activeUrl) {
  const [cluster, node] = [new Cluster(), await scriptedNode(t)];
  t.after(() => cluster.stop());
  const worker = await startKeyed(cluster, kind, [node]);
  const request = (path, options) => within("a response", fetch(worker.url + path, options), () => worker.output);
  return {
    worker,
    node,
    request,
    link: await linkStandby(node, activeUrl),
    warns: (pattern) => worker.until("a warning", () => pattern.test(worker.output)),
    checks: (status) => until("the check", async () => (await request("/live/socket.io/active")).status === status),
    /** Resolves to "itself", to "nobody" for a 503, or to the body of another's response. */
    async answerer(path = "/page", options = { method: "POST", body: "ahoy" }) {
      const response = await request(path, options);
      const body = await response.text();
      if (response.status === 503) return "nobody";
      return body.startsWith(`${worker.pid} `) && body.endsWith(options.body ?? "") ? "itself" : body;
    },
  };
}

// The tests mostly wait, so all run at once.
describe("a standby", { concurrency: true }, () => {
  for (const kind of ["node", "fastapi", "threads"]) {
    test(`${kind}, is active from its first client on, even if that client leaves and a lease lags behind`, async (t) => {
      const { link, request, checks } = await startStandby(t, kind);
      link.send(["connect", 1, 1, "socket", "/", 1, {}, DETAILS, [], {}, {}]);
      await link.take("accept");
      link.send(["disconnected", 1, "transport close"], ["closed", 1, "transport close"]);
      await link.sync();
      assert.equal((await request("/live/socket.io/active")).status, 200);
      link.send(lease(false));
      await link.sync();
      await checks(200);
    });

    test(`${kind}, without nodes`, { concurrency: 1 }, async (t) => {
      const [first, second] = [await listen(t, answering("first")), await listen(t, answering("second"))];
      const { worker, node, link, answerer, request, warns, checks } = await startStandby(t, kind, first.url);
      let next;

      await t.test("passes even its first request on to the last active worker", async () => {
        await until("a question", () => link.questions > 0);
        await link.sync();
        link.ws.terminate();
        assert.equal(await answerer(), "first");
        await checks(503);
      });

      await t.test("answers /metrics and /healthz itself, unless they come through a proxy", async () => {
        for (const path of ["/metrics", "/healthz?full"]) {
          assert.equal(await answerer(path, {}), "itself");
          assert.equal(await answerer(path, { headers: { "x-forwarded-for": "192.0.2.1" } }), "first");
        }
        assert.deepEqual([await answerer("/metrics"), await answerer("/metrics-of-sales", {})], ["first", "first"]);
      });

      await t.test("follows the next active worker when the nodes are back", async () => {
        next = await linkStandby(node, second.url);
        await until("a question", () => next.questions > 0);
        assert.equal(await answerer("/page", { headers: { "x-forwarded-proto": "https" } }), "second");
      });

      if (kind === "fastapi") {
        await t.test("refuses the application's own WebSocket, and warns", async () => {
          const ws = new WebSocket(`${worker.url.replace("http", "ws")}/own`);
          await assert.rejects(within("a message", once(ws, "message")), /Unexpected server response/);
          await warns(/own WebSockets/);
        });
      }

      await t.test("does not run a request again if its response is missing or cut off", async (t) => {
        for (const sent of ["", "HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\ncut"]) {
          const broken = await listen(
            t,
            http.createServer(({ socket }) => socket.end(sent)),
          );
          await next.setActive(broken.url);
          const outcome = await request("/page")
            .then((response) => response.text().then(() => response.status))
            .catch((error) => (error instanceof TypeError ? "closed" : error));
          assert.ok([500, "closed"].includes(outcome), String(outcome));
          assert.equal(broken.accepted.length, 1);
          if (sent === "" && kind !== "node") await warns(/active worker broke before its response/);
        }
      });

      await t.test(
        "responds with 503, and names the fix, if the active worker has the site's certificate",
        async (t) => {
          const site = await listen(t, https.createServer({ key: PEM, cert: PEM }), "https");
          // A Python worker announces its port with http://. The Flask application takes the scheme from the header.
          for (const url of kind === "threads" ? [site.url, site.url.replace("https", "http")] : [site.url]) {
            await next.setActive(url);
            assert.equal(await answerer("/page", { headers: { "x-forwarded-proto": "https" } }), "nobody");
          }
          await warns(/with 503.*Set FLOTILLA_WORKER_URL/);
        },
      );

      await t.test("responds with 503 only while the active worker's port is closed", async () => {
        await next.setActive(first.url);
        first.close();
        assert.equal(await answerer(), "nobody");
        await next.setActive(second.url);
        assert.equal(await answerer(), "second");
      });

      await t.test("responds with 503 if it was the last active worker, and has lost its link", async () => {
        next.send(lease(true));
        await checks(200);
        next.ws.terminate();
        await checks(503);
        assert.equal(await answerer(), "nobody");
      });
    });

    test(`${kind}, with a silent active worker`, { concurrency: 1 }, async (t) => {
      const { link, answerer, warns } = await startStandby(t, kind, undefined);
      const next = await listen(t, answering("next"));

      await t.test("waits only once if no worker reports that it is active", async () => {
        assert.equal(await answerer(), "nobody");
        await warns(/no worker reports that it is active/);
        // A request that waited would ask, and get this answer.
        await link.sync();
        await link.setActive(next.url);
        assert.equal(await answerer(), "nobody");
        link.send(lease(false));
        await until("the next active worker", async () => (await answerer()) === "next");
      });

      await t.test("waits again at the next handover", async () => {
        await link.setActive(undefined);
        link.questions = 0;
        const answer = answerer();
        await until("repeated questions", () => link.questions > 1);
        await link.setActive(next.url);
        assert.equal(await answer, "next");
      });

      await t.test("does not dial a silent port for each request", async (t) => {
        const silent = await listen(t, net.createServer(), "https");
        await link.setActive(silent.url);
        for (let count = 0; count < 10; count += 1) assert.equal(await answerer(), "nobody");
        assert.ok(silent.accepted.length < 10);
      });
    });
  }

  test("in uvicorn with TLS responds with 503, although the active worker announces its port with http://", async (t) => {
    const [cluster, node] = [new Cluster(), await scriptedNode(t)];
    t.after(() => cluster.stop());
    const file = join(cluster.directory, "site.pem");
    writeFileSync(file, PEM);
    const worker = await startKeyed(cluster, "fastapi", [node], { PEM: file });
    await linkStandby(node, (await listen(t, https.createServer({ key: PEM, cert: PEM }))).url);
    const request = https.get(`${worker.url.replace("http", "https")}/page`, { ca: PEM, servername: "shop.example" });
    const [response] = await within("a response", once(request, "response"));
    assert.equal(response.resume().statusCode, 503, worker.output);
  });
});
