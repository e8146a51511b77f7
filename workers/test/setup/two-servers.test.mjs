// A second Socket.IO server of a process never reaches the clients of the first, also if it never listens.

import assert from "node:assert/strict";
import { after, before, describe, test } from "node:test";
import { connect, next } from "../lib/clients.mjs";
import { Cluster, path, untilWorkers, within } from "../lib/cluster.mjs";
import { launch } from "../lib/launch.mjs";

const cluster = new Cluster();
before(() => cluster.start(1, { "push.address": "127.0.0.1:0" }));
after(() => cluster.stop());

const MEMBERS = `members.use((socket, next) => next(socket.handshake.auth.password ? undefined : new Error("log in")))`;

/** The application routes `/members` to its second server, and lets that server emit at `/emit`. */
async function start(t, setup, env) {
  const program = `
    const { createServer } = require("node:http");
    const { Server } = require("socket.io");
    const front = createServer((request, response) => {
      if (request.url.startsWith("/members")) return members.engine.handleRequest(request, response);
      members.emit("news", "from the second server");
      response.end();
    });
    const guests = new Server(front);
    const members = new Server(createServer());
    ${setup};
    front.listen(0, "127.0.0.1");`;
  await untilWorkers(cluster.nodes, 0);
  const FLOTILLA_PUSH_URL = `http://${cluster.nodes[0].addresses.push}`;
  return launch(t, ["node", "-r", path("node/register.js"), "-e", program], { FLOTILLA_PUSH_URL, ...env }, cluster);
}

/** @param {Awaited<ReturnType<typeof start>>} app */
async function assertRefusal(app) {
  assert.equal(await within("the exit", app.ended, () => app.output), 1);
  assert.match(app.output, /two Socket.IO servers.*FLOTILLA_SERVER/);
}

describe("a second server that never listens", () => {
  test("ends the process at its first broadcast, which reaches no guest", async (t) => {
    // With this handover, the guest stays connected after the exit.
    const app = await start(t, MEMBERS, { FLOTILLA_HANDOVER: "seamless" });
    await app.says(/linked to/);
    const guest = await connect(t, cluster.nodes[0].url);
    const firstNews = next(guest, "news");
    await fetch(`${await app.url()}/emit`).catch(() => {});
    await assertRefusal(app);
    const body = JSON.stringify({ to: { everyone: true }, event: "news", args: ["public"] });
    await fetch(`http://${cluster.nodes[0].addresses.push}/v1/emit`, { method: "POST", body });
    assert.equal(await firstNews, "public");
  });

  test("ends the process at its first request", async (t) => {
    const app = await start(t, "");
    await app.says(/linked to/);
    await fetch(`${await app.url()}/members/?EIO=4&transport=polling`).catch(() => {});
    await assertRefusal(app);
  });

  test("prevents the start if it has an engine of its own", async (t) => {
    const app = await start(t, `members.bind(new (require("engine.io").Server)())`);
    await assertRefusal(app);
    assert.doesNotMatch(app.output, /linked to/);
  });

  test("serves its own clients with FLOTILLA_SERVER", async (t) => {
    const app = await start(t, MEMBERS, { FLOTILLA_SERVER: "1" });
    const url = await app.url();
    const member = await connect(t, url, { path: "/members", transports: ["polling"], auth: { password: "rope" } });
    await Promise.all([next(member, "news"), fetch(`${url}/emit`)]);
  });

  test("may broadcast if it has no other handlers than the first", async (t) => {
    const app = await start(t, `for (const io of [guests, members]) io.on("connection", () => {})`);
    await app.says(/linked to/);
    const guest = await connect(t, cluster.nodes[0].url);
    await Promise.all([next(guest, "news"), fetch(`${await app.url()}/emit`)]);
    assert.doesNotMatch(app.output, /Warning/);
  });
});
