// Runs the Node.js application of docs/guides/cookie-authentication.md with the page's settings.

import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { ask, connect, next, open } from "../lib/clients.mjs";
import { path, startCluster, untilWorkers } from "../lib/cluster.mjs";
import { reservedPort } from "../lib/ports.mjs";

const PAGE = readFileSync(path("../docs/guides/cookie-authentication.md"), "utf8");
const [, APP] = /```js\n(.*?)```/s.exec(PAGE);
const [, TABLE, KEY, VALUE] = /```toml\n\[(\w+)\]\n(\w+) = (\w+)\n```/.exec(PAGE);

test("the guide's application admits only logged-in users of its own origin, and logs a user out everywhere", async (t) => {
  const cluster = await startCluster(t, 1, { [`${TABLE}.${KEY}`]: VALUE });
  const [{ url }] = cluster.nodes;
  const file = join(cluster.directory, "app.cjs");
  writeFileSync(file, APP);
  const port = await reservedPort(t);
  cluster.spawn(file, cluster.nodes, {
    NODE_PATH: path("node_modules"),
    NODE_OPTIONS: "-r @flotilla/socket.io/register",
    PORT: port,
    SESSION_SECRET: "a secret of the test",
  });
  await untilWorkers(cluster.nodes, 1);

  const post = (route, headers) => fetch(`http://127.0.0.1:${port}${route}`, { method: "POST", headers });
  const logIn = async (user) => (await post(`/login/${user}`)).headers.getSetCookie()[0].split(";")[0];
  const browser = (cookie, origin = url) => ({ transports: ["websocket"], extraHeaders: { cookie, origin } });
  const rejection = async (options) => (await next(open(t, url, options), "connect_error")).message;

  assert.equal(await rejection({}), "not logged in");
  const [laptop, phone, bobsCookie] = await Promise.all(["ann", "ann", "bob"].map(logIn));
  assert.equal(await rejection(browser(laptop, "https://other.example")), "websocket error");
  const sockets = await Promise.all([laptop, phone, bobsCookie].map((cookie) => connect(t, url, browser(cookie))));
  assert.deepEqual(await Promise.all(sockets.map((socket) => ask(socket, "whoami"))), ["ann", "ann", "bob"]);

  const bob = sockets.pop();
  const logouts = sockets.map((socket) => next(socket, "logged out"));
  const reasons = sockets.map((socket) => next(socket, "disconnect"));
  assert.equal((await post("/logout-everywhere", { cookie: laptop })).status, 204);
  await Promise.all(logouts);
  assert.deepEqual(await Promise.all(reasons), ["io server disconnect", "io server disconnect"]);
  assert.equal(await rejection(browser(phone)), "not logged in");
  assert.equal(await ask(bob, "whoami"), "bob");
  assert.equal(await ask(await connect(t, url, browser(await logIn("ann"))), "whoami"), "ann");
});
