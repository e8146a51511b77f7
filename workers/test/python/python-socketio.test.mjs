// The calls of python-socketio and Flask-SocketIO on a cluster, under each kind of web server.

import assert from "node:assert/strict";
import { test } from "node:test";
import { ask, connect, next, open } from "../lib/clients.mjs";
import { startCluster, until, within } from "../lib/cluster.mjs";
import { OWN_PATH, call, record, spawnServer, startServer } from "./servers.mjs";

const VALUE = { files: [Buffer.from([1, 2]), Buffer.from([3])], text: "é\ud800" };
const count = (events, name) => events.filter(([event]) => event === name).length;

for (const webServer of ["fastapi", "aiohttp", "threads", "gevent", "gunicorn"]) {
  test(`python-socketio under ${webServer}`, async (t) => {
    const cluster = await startCluster(t, 1);
    const [{ url }] = cluster.nodes;
    const worker = await startServer(cluster, webServer);
    const client = open(t, url, { auth: { greet: true }, query: { from: "test" } });
    const events = record(client);

    await t.test("a client gets the emits of its connect handler", () =>
      until("a greeting", () => count(events, "hello")),
    );

    await t.test("acks carry binary data in both directions and in each namespace", async (t) => {
      client.once("question", (received, ack) => ack(received));
      assert.deepEqual(await call(client, "call", ["question", VALUE], { to: client.id }), VALUE);
      assert.deepEqual(await ask(await connect(t, `${url}/other`), "echo", VALUE), VALUE);
    });

    await t.test("NaN becomes null", async () => assert.deepEqual(await ask(client, "no number"), [null, "NaN"]));

    await t.test("clients are refused by the handler, the namespace and the origin", async (t) => {
      await assert.rejects(connect(t, url, { auth: { banned: true } }), { message: "banned", data: { days: 3 } });
      await assert.rejects(connect(t, `${url}/unknown`), { message: "Invalid namespace" });
      const from = (origin) => connect(t, `${url}/other`, { extraHeaders: { origin } });
      await assert.rejects(from("https://foreign.example"), { message: "websocket error" });
      await from(url.replace("http", "https"));
    });

    if (["fastapi", "aiohttp"].includes(webServer)) {
      await t.test("HTTP middleware sees the handshake of a client at a node, and can refuse it", async (t) => {
        const as = (user) => connect(t, `${url}/other`, { transports: ["polling"], query: { user } });
        await assert.rejects(as("mallory"), { description: 401 });
        assert.equal(await ask(await as("ann"), "user"), "ann");
      });
    }

    if (webServer === "threads") await t.test("SIGTERM ends a forked child", () => ask(client, "end a child"));

    await t.test("a handler that fails is logged, and the session stays", async () => {
      client.emit("echo", "too", "many");
      await worker.until("the error in the log", () => worker.output.includes("the handler of 'echo' failed"));
      assert.match((await ask(client, "session")).query, /from=test/);
    });

    await t.test("rooms can be entered, listed and closed", async () => {
      await call(client, "enter_room", [client.id, 7]);
      assert.deepEqual((await call(client, "rooms", [client.id])).sort(), [7, client.id, "lobby"].sort());
      await call(client, "emit", ["seven"], { to: [7, "other"] });
      await call(client, "close_room", [7]);
      await call(client, "emit", ["seven"], { to: 7 });
      assert.equal(count(events, "seven"), 1);
    });

    await t.test("handlers that wait do not hold up later ones", async () => {
      const waiting = Array.from({ length: 8 }, () => ask(client, "wait"));
      await until("waiting handlers", () => count(events, "waiting") === waiting.length);
      assert.equal(await ask(client, "echo", 1), 1);
      await Promise.all([next(client, "from a request"), fetch(`${worker.url}/proceed`), ...waiting]);
    });

    await t.test("the disconnect handler gets the reasons of python-socketio", async (t) => {
      const kicked = await connect(t, url);
      const ends = [next(client, "left"), next(kicked, "disconnect"), call(client, "disconnect", [kicked.id])];
      assert.deepEqual((await Promise.all(ends)).slice(0, 2), ["server disconnect", "io server disconnect"]);
      (await connect(t, url)).disconnect();
      assert.equal(await next(client, "left"), "client disconnect");
    });

    await t.test("the application's port passes clients on, and does not delay its end", async (t) => {
      for (const transports of [["polling"], ["websocket"], ["polling", "websocket"]]) {
        const guest = await connect(t, worker.url, {
          path: OWN_PATH,
          transports,
          extraHeaders: { origin: worker.url },
        });
        await until(
          "the last transport",
          async () => (await call(guest, "transport", [guest.id])) === transports.at(-1),
        );
        assert.deepEqual(await ask(guest, "echo", VALUE), VALUE);
      }
      const native = await connect(t, worker.url, { path: OWN_PATH });
      const closeCode = next(native.io.engine.transport.ws, "close");
      // uvicorn ends by the signal that it got.
      assert.equal(await worker.stop("SIGTERM"), webServer === "fastapi" ? "SIGTERM" : 0, worker.output);
      assert.ok(client.connected);
      assert.equal(await closeCode, 1006, "a close frame would keep native clients from reconnecting");
    });
  });
}

for (const webServer of ["aiohttp", "threads"]) {
  test(`${webServer}: a wrong setting ends the process with its name`, async (t) => {
    const cluster = await startCluster(t, 1);
    for (const [env, message] of [
      [{ FLOTILLA_KEY: "not-the-key-of-this-cluster" }, /refused the key.*FLOTILLA_KEY/],
      [{ FLOTILLA_HANDOVER: "smooth" }, /FLOTILLA_HANDOVER.*seamless or reconnect/],
    ]) {
      const worker = spawnServer(cluster, webServer, cluster.nodes, env);
      assert.ok((await within("the end of the worker", worker.ended, () => worker.output)) > 0);
      assert.match(worker.output, message);
      assert.doesNotMatch(worker.output, /not-the-key/);
    }
  });

  test(`${webServer}: always_connect and async_handlers=False work, and other options need no setting`, async (t) => {
    const cluster = await startCluster(t, 1, { "engine.cors": false });
    const [{ url }] = cluster.nodes;
    const options = {
      always_connect: true,
      async_handlers: false,
      ping_interval: 2.5,
      ping_timeout: 20,
      cors_allowed_origins: "*",
    };
    const worker = await startServer(cluster, webServer, cluster.nodes, { OPTIONS: JSON.stringify(options) });
    assert.doesNotMatch(worker.output, /need these settings/);
    assert.match(await (await fetch(`${url}/socket.io/?EIO=4&transport=polling`)).text(), /"pingInterval":2500\b/);
    assert.equal(await next(open(t, url, { auth: { banned: true } }), "disconnect"), "io server disconnect");

    const client = await connect(t, url, { extraHeaders: { origin: "https://foreign.example" } });
    const order = [];
    const acks = [ask(client, "wait"), ask(client, "echo", 1)].map((ack, i) => ack.then(() => order.push(i)));
    await next(client, "waiting");
    await ask(await connect(t, url), "proceed");
    await Promise.all(acks);
    assert.deepEqual(order, [0, 1]);
  });
}
