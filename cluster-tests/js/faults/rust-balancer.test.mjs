// The HAProxy of `flotilla init --backend rust` runs each request to the program's own routes once, at the best node.

import assert from "node:assert/strict";
import { once } from "node:events";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { Process } from "../../../workers/test/lib/cluster.mjs";
import { portReserver } from "../../../workers/test/lib/ports.mjs";
import { HAPROXY, haproxyConfig } from "../../../workers/test/lib/manual-configs.mjs";

/** Stands in for a program. It responds with its name, and with the status in the query. */
async function startProgram(t, id, reserve) {
  const program = { id, addresses: {}, servers: {}, readiness: 200, requests: 0 };
  const handlers = {
    admin: (_, response) => response.writeHead(program.readiness).end(),
    listen(request, response) {
      program.requests += 1;
      response.writeHead(Number(request.url.split("?status=")[1] ?? 200), { connection: "close" }).end(id);
    },
  };
  for (const [name, handler] of Object.entries(handlers)) {
    const server = createServer(handler).listen(await reserve(), "127.0.0.1");
    t.after(() => server.close().closeAllConnections());
    await once(server, "listening");
    program.servers[name] = server;
    program.addresses[name] = `127.0.0.1:${server.address().port}`;
  }
  return program;
}

test("the routes of a Rust program", async (t) => {
  const reserve = await portReserver(t);
  const programs = await Promise.all(["a", "b", "c"].map((id) => startProgram(t, id, reserve)));
  const address = `127.0.0.1:${await reserve()}`;
  const directory = mkdtempSync(join(tmpdir(), "flotilla-balancer-"));
  t.after(() => rmSync(directory, { recursive: true }));
  const file = join(directory, "haproxy.cfg");
  writeFileSync(file, haproxyConfig("rust", programs, address));
  const haproxy = new Process(HAPROXY, ["-db", "-n", "400", "-f", file]);
  t.after(() => haproxy.stop("SIGKILL"));
  await haproxy.until("a listening HAProxy", () => fetch(`http://${address}`).catch(() => false));

  const post = (path) => fetch(`http://${address}${path}`, { method: "POST", body: "order" });
  async function countRuns(path) {
    for (const program of programs) program.requests = 0;
    assert.equal((await post(path)).status, 503);
    return programs.reduce((sum, { requests }) => sum + requests, 0);
  }
  /** No request may fail meanwhile. */
  function untilServedBy(names) {
    return haproxy.until(`responses of ${names}`, async () => {
      const seen = new Set();
      for (let count = 0; count < 12; count += 1) {
        const response = await post("/orders");
        assert.equal(response.status, 200);
        seen.add(await response.text());
      }
      return [...seen].sort().join("") === names;
    });
  }
  async function checkRetries() {
    const server = programs[0].servers.listen;
    const { port } = server.address();
    await once(server.close(), "close");
    await untilServedBy("bc");
    await once(server.listen(port, "127.0.0.1"), "listening");
  }

  await t.test("run once if they respond with 503, unlike the requests of Socket.IO", async () => {
    assert.equal(await countRuns("/orders?status=503"), 1);
    assert.equal(await countRuns("/socket.io/?status=503"), 4);
  });

  await t.test("are retried after a refused connection", checkRetries);

  await t.test("avoid a node that is not ready", async () => {
    programs[0].readiness = 503;
    await untilServedBy("bc");
  });

  await t.test("go to all nodes while none is ready, and still run once", async () => {
    for (const program of programs) program.readiness = 503;
    await untilServedBy("abc");
    assert.equal(await countRuns("/orders?status=503"), 1);
    await checkRetries();
  });
});
