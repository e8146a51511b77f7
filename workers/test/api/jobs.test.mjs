// A Node.js job emits through a Socket.IO server that has not started.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { test } from "node:test";
import { next } from "../lib/clients.mjs";
import { path, startCluster, until, within } from "../lib/cluster.mjs";
import { launch } from "../lib/launch.mjs";
import { reservedPort } from "../lib/ports.mjs";
import { connected, serve } from "../lib/servers.mjs";

const FIVE_EMITS = `for (let number = 0; number < 5; number++) io.to("staff").emit("report", number);`;
const FIVE = [0, 1, 2, 3, 4];

/** Resolves to the URL of a server that ends with the test. */
async function listen(t, handler) {
  const server = createServer(handler).listen(0, "127.0.0.1");
  t.after(() => server.close());
  await once(server, "listening");
  return `http://127.0.0.1:${server.address().port}`;
}

test("a server that has not started", async (t) => {
  const cluster = await startCluster(t, 1, { "push.address": "127.0.0.1:0" });
  const [node] = cluster.nodes;
  const io = await serve(t, cluster);
  const variables = {
    NODE_OPTIONS: `--require "${path("node/register.js")}"`,
    FLOTILLA_APPLICATION: "",
    FLOTILLA_PUSH_URL: `http://${node.addresses.push}`,
  };
  const start = (t, code, env) =>
    launch(
      t,
      ["node", "-e", `const io = new (require("socket.io").Server)(); ${code}`],
      { ...variables, ...env },
      cluster,
    );

  /** Runs a job to its end. `reports` has what a member of the room "staff" has received by then. */
  async function run(t, code, env) {
    const [client, socket] = await connected(t, io, node.url);
    socket.join("staff");
    socket.setSession({ team: 7 });
    await Promise.all([next(client, "mark"), socket.emit("mark")]);
    const reports = [];
    client.on("report", (value) => reports.push(value));
    const job = start(t, code, env);
    const exit = await within("the end of the job", job.ended, () => job.output);
    let isMarked = false;
    client.once("mark", () => (isMarked = true));
    socket.emit("mark");
    await until("the packets of the job", () => isMarked || !client.connected);
    return { client, reports, exit, output: job.output };
  }

  for (const FLOTILLA_ROLE of ["", "job"]) {
    await t.test(`sends each kind of call in order, with the role "${FLOTILLA_ROLE}"`, async (t) => {
      const code = `${FIVE_EMITS}
        io.local.emit("report", "local");
        io.of("/other").emit("report", "other");
        io.except("staff").emit("report", "except");
        io.session({ team: 8 }).emit("report", "other team");
        io.session({ team: 7 }).emit("report", Buffer.from("bytes"));
        io.in("staff").socketsJoin("night");
        io.to("night").volatile.emit("report", "joined");
        io.socketsLeave("night");
        io.to("night").emit("report", "left");
        io.in("staff").disconnectSockets();`;
      const { client, reports, exit, output } = await run(t, code, { FLOTILLA_ROLE });
      await until("the disconnect", () => !client.connected);
      assert.deepEqual([reports, exit, output], [[...FIVE, Buffer.from("bytes"), "joined"], 0, ""]);
    });
  }

  await t.test("has sent its calls after io.close()", async (t) => {
    const { reports, exit, output } = await run(t, `${FIVE_EMITS} io.close().then(() => process.exit(7));`);
    assert.deepEqual([reports, exit, output], [FIVE, 7, ""]);
  });

  await t.test("sends its calls at process.exit(0)", async (t) => {
    const { reports, exit, output } = await run(t, `${FIVE_EMITS} process.exit(0);`);
    assert.deepEqual([reports, exit, output], [FIVE, 0, ""]);
  });

  await t.test("does not repeat the calls of an emitter at process.exit(0) after its own were confirmed", async (t) => {
    const code = `io.to("staff").emit("report", "server");
      io.close().then(() => {
        new (require(${JSON.stringify(path("node/emitter.js"))}).Emitter)().to("staff").emit("report", "emitter");
        process.exit(0);
      });`;
    const { reports, exit, output } = await run(t, code);
    assert.deepEqual([reports, exit, output], [["server", "emitter"], 0, ""]);
  });

  const overloaded = await listen(t, (_request, response) =>
    response.writeHead(503, { "retry-after": "600" }).end('{"error":{"code":"NoQuorum","happened":"no"}}'),
  );
  const unreachable = `http://127.0.0.1:${await reservedPort(t)}`;
  for (const [port, FLOTILLA_PUSH_URL] of Object.entries({
    working: variables.FLOTILLA_PUSH_URL,
    overloaded,
    unreachable,
  })) {
    await t.test(`sends each call once if it starts later, with a port that is ${port}`, async (t) => {
      const code = `${FIVE_EMITS}
        setTimeout(() => {
          io.start().then(() => io.close());
          io.emit("report", 5);
        }, 50);`;
      const { reports, exit } = await run(t, code, { FLOTILLA_PUSH_URL, FLOTILLA_PUSH_TIMEOUT: "240000" });
      assert.deepEqual([reports, exit], [[...FIVE, 5], 0]);
    });
  }

  await t.test("starts although a request gets no answer, and sends only the later calls again", async (t) => {
    const code = `
      const silent = require("node:http").createServer(() => {
        ${FIVE_EMITS}
        io.start().then(() => io.close()).then(() => process.exit(7));
      });
      silent.listen(0, "127.0.0.1", () => {
        process.env.FLOTILLA_PUSH_URL = "http://127.0.0.1:" + silent.address().port;
        io.emit("report", "unanswered");
      });`;
    const { reports, exit, output } = await run(t, code);
    assert.deepEqual([reports, exit], [FIVE, 7]);
    assert.match(output, /1 call .* may not have arrived/);
  });

  const withoutAnswer = await listen(t, (request) => request.destroy());
  for (const [when, code, env, expected] of [
    ["without the port", FIVE_EMITS, { FLOTILLA_PUSH_URL: "" }, 1],
    ["at process.exit(0) without a node", `${FIVE_EMITS} process.exit(0);`, { FLOTILLA_PUSH_URL: unreachable }, 1],
    ["after a failure", FIVE_EMITS, { FLOTILLA_PUSH_URL: unreachable, FLOTILLA_PUSH_TIMEOUT: "0" }, 1],
    ["after an unknown outcome", FIVE_EMITS, { FLOTILLA_PUSH_URL: withoutAnswer, FLOTILLA_PUSH_TIMEOUT: "0" }, 1],
    ["without a call for the cluster", `io.local.emit("report");`, { FLOTILLA_PUSH_URL: "" }, 0],
  ]) {
    await t.test(`exits with ${expected} ${when}`, async (t) => {
      assert.equal((await run(t, code, env)).exit, expected);
    });
  }

  await t.test("throws at the first call of a job without the port", async (t) => {
    const { exit, output } = await run(t, `${FIVE_EMITS} process.exit(7);`, {
      FLOTILLA_PUSH_URL: "",
      FLOTILLA_ROLE: "job",
    });
    assert.equal(exit, 1);
    assert.match(output, /^Error: This call would reach nobody.*Set FLOTILLA_PUSH_URL/m);
  });

  await t.test("warns of calls that wait long without the port, and sends them if it starts after all", async (t) => {
    // This timer is created after the package's timer, with the same delay.
    const code = `${FIVE_EMITS} setTimeout(() => io.start().then(() => io.close()), 10_000);`;
    const { reports, exit, output } = await run(t, code, { FLOTILLA_PUSH_URL: "" });
    assert.deepEqual([reports, exit], [FIVE, 0]);
    assert.match(output, /Calls have waited 10 s .*set FLOTILLA_PUSH_URL/);
  });

  const exitAtOnce = `${FIVE_EMITS} process.exit(7);`;
  const endLater = `${FIVE_EMITS} process.exitCode = 7;`;
  for (const [when, code, env, cure] of [
    ["without the port", endLater, { FLOTILLA_PUSH_URL: "" }, /set FLOTILLA_PUSH_URL/],
    ["as a worker", exitAtOnce, { FLOTILLA_ROLE: "worker" }, /Await io.start/],
    ["with local emits", endLater, { FLOTILLA_STANDBY_EMITS: "local" }, /Await io.start/],
    ["at process.exit()", exitAtOnce, { FLOTILLA_PUSH_URL: unreachable }, /Await io.close/],
    ["after a failure", endLater, { FLOTILLA_PUSH_URL: unreachable, FLOTILLA_PUSH_TIMEOUT: "0" }, /Cannot reach/],
    ["for fetchSockets()", `for (const _ of "12345") io.fetchSockets(); process.exitCode = 7;`, {}, /need a worker/],
  ]) {
    await t.test(`warns of unsent calls, and keeps a failing exit code, ${when}`, async (t) => {
      const { reports, exit, output } = await run(t, code, env);
      assert.deepEqual([reports, exit], [[], 7]);
      assert.match(output, new RegExp(`This process exits, and 5 calls .*${cure.source}`));
    });
  }
});
