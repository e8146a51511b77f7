// A server without handlers gets no clients beside another program, and Redis channels tell applications apart.

import assert from "node:assert/strict";
import { once } from "node:events";
import { describe, test } from "node:test";
import { ask, connect, open } from "../lib/clients.mjs";
import { startCluster, until, untilWorkers, within } from "../lib/cluster.mjs";
import { launch } from "../lib/launch.mjs";

const COMMANDS = {
  "Node.js": "node ../services.js",
  Python: "uvicorn --host 127.0.0.1 --port 0 services:app",
};
const ONLY_EMITS = /gets no clients.*FLOTILLA_ROLE=worker/;
const MEMBER = { auth: { password: "secret" } };

const visit = async (service, path) => assert.ok((await fetch(`${await service.url()}/${path}`)).ok);

describe("a cluster", { concurrency: 2 }, () => {
  for (const [name, command] of Object.entries(COMMANDS)) {
    test(`${name}: gives its clients to the program with handlers, and lets another one emit`, async (t) => {
      const placement = name === "Python" ? { "gateway.placement": "single" } : {};
      const cluster = await startCluster(t, 1, { recovery: true, ...placement });
      const [node] = cluster.nodes;
      const start = (FLOTILLA_PROGRAM, env) => launch(t, command, { FLOTILLA_PROGRAM, ...env }, cluster);
      const api = start("api");
      const stranger = await connect(t, node.url, { reconnection: true, reconnectionDelay: 50 });
      const heard = once(stranger, "news");
      await visit(api, "emit");
      await within("an emit of the only program", heard);

      // The chat has no handlers at its start.
      const chat = start("chat");
      await chat.says(ONLY_EMITS);
      const refusal = new Promise((resolve) => stranger.on("connect_error", () => stranger.active || resolve()));
      await visit(chat, "add-handlers");
      await within("the stranger's refusal", refusal);
      await api.says(ONLY_EMITS);
      const member = await connect(t, node.url, MEMBER);
      const news = once(member, "news");
      await visit(api, "emit");
      await within("an emit of the other program", news);

      await chat.stop("SIGTERM");
      const waiting = open(t, node.url, MEMBER);
      const billing = start("billing");
      await billing.says(ONLY_EMITS);
      await untilWorkers([node], 0);
      assert.equal(waiting.connected, false);
      start("chat", { HAS_HANDLERS: "1" });
      await until("the chat", () => waiting.connected);
      assert.equal(await ask(waiting, "who"), "chat");

      await visit(billing, "add-handlers");
      assert.notEqual(await within("the exit", billing.ended, () => billing.output), 0);
      assert.match(billing.output, /has workers of "chat"/);
      assert.doesNotMatch(api.output, /no link/i);
    });

    test(`${name}: refuses an application with another channel, unless the user names the program`, async (t) => {
      const cluster = await startCluster(t, 1);
      // The workers do not need a running Redis.
      const shared = { REDIS: `redis://${await cluster.reserve()}`, HAS_HANDLERS: "1" };
      const start = (CHANNEL, env) => launch(t, command, { ...shared, CHANNEL, ...env }, cluster);
      start("staff");
      await untilWorkers(cluster.nodes, 1);
      const shop = start("shop");
      assert.notEqual(await within("the exit", shop.ended, () => shop.output), 0);
      const [, program] = /one channel.*"staff".*set FLOTILLA_PROGRAM to ['"](.*)['"]/.exec(shop.output);
      start("shop", { FLOTILLA_PROGRAM: program });
      await untilWorkers(cluster.nodes, 2);
    });
  }
});
