// Random joins, reloads, kills, pauses and a failing backend. MINUTES=10 runs longer.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { isDeepStrictEqual } from "node:util";
import { pause } from "../lib/pause.mjs";
import { until } from "../lib/until.mjs";
import { range, startSite, untilList } from "./site.mjs";

const ROOMS = ["doc:1", "doc:2", "doc:3"];
const pick = (items) => items[Math.floor(Math.random() * items.length)];

for (const namespace of ["/", "/kept"]) {
  test(`${namespace}: afterwards the backend, members and all watchers equal the clients' own record`, async (t) => {
    const site = await startSite(t, 3, { "cluster.lease": "4s", "presence.grace": "1s", "raft.durability": "os", "webhook.timeout": "1s" });
    const { backend } = site;
    const options = { namespace: namespace === "/" ? "" : namespace, timeout: 3000 };
    const claims = { may_join: ["doc:*"], rooms: ROOMS.map((room) => `presence:${room}`) };
    /** One call at a time brings a client's rooms to those that it wants. */
    async function sync(tab) {
      if (tab.isSyncing || !tab.connected) return;
      const room = ROOMS.find((room) => tab.confirmed.get(room) !== tab.wanted.has(room));
      if (!room) return;
      const [confirmed, joins] = [tab.confirmed, tab.wanted.has(room)];
      tab.isSyncing = true;
      confirmed.delete(room);
      const answer = await tab.timeout(5000).emitWithAck(joins ? "join" : "leave", room).catch((error) => ({ error }));
      if (!answer?.error) confirmed.set(room, joins);
      tab.isSyncing = false;
    }
    function openTab() {
      const tab = site.open(pick(site.nodes), `u${pick(range(25))}`, claims, options);
      return Object.assign(tab, { wanted: new Set(), confirmed: new Map() }).on("connect", () => (tab.confirmed = new Map()));
    }
    const tabs = range(30).map(openTab);
    const syncing = setInterval(() => tabs.forEach(sync), 20);
    const acting = setInterval(() => {
      const [at, room, dice] = [pick(range(tabs.length)), pick(ROOMS), Math.random()];
      if (dice < 0.7) tabs[at].wanted[tabs[at].wanted.has(room) ? "delete" : "add"](room);
      else if (dice < 0.8) tabs[at].io.engine.close();
      else tabs.splice(at, 1, openTab())[0].close();
    }, 25);
    t.after(() => [syncing, acting].forEach(clearInterval));
    backend.before = (response) => Math.random() < 0.15 && response.writeHead(500).end();
    backend.after = (response) => Math.random() < 0.15 && (Math.random() < 0.5 || response.destroy());

    // The pauses here are the faults, and no waits.
    const end = Date.now() + 30_000 * Number(process.env.MINUTES || 0);
    for (let round = 0; round < 2 || Date.now() < end; round += 1) {
      await sleep(1500);
      const node = round < 2 || Math.random() < 0.5 ? await site.leader() : pick(site.nodes);
      if (round % 2 === 0) {
        await site.stop(node, "SIGKILL");
        await sleep(5000 * Math.random());
        await site.resume(node);
      } else {
        await pause(node.child);
        await sleep(2000 + 5000 * Math.random());
        node.child.kill("SIGCONT");
      }
    }
    clearInterval(acting);
    backend.before = backend.after = () => false;

    const isSynced = (tab) => tab.connected && ROOMS.every((room) => tab.confirmed.get(room) === tab.wanted.has(room));
    await until("all clients in their rooms", () => tabs.every(isSynced));
    const keys = [...new Set(tabs.flatMap(({ user, wanted }) => [`user:${user}`, ...wanted].map((room) => `${room} ${user}`)))].sort();
    // A connection that a fault has left half open ends at its ping timeout.
    await backend.untilTable(keys, 120_000);
    for (const node of site.nodes) {
      await node.until("a ready node", async () => (await node.status()).ready);
      const members = () => site.members(node, [...ROOMS, ...range(25).map((at) => `user:u${at}`)], namespace);
      await until("the members", async () => isDeepStrictEqual((await members()).sort(), keys), members);
    }
    for (const room of ROOMS) {
      const users = new Set(tabs.filter((tab) => tab.wanted.has(room)).map((tab) => tab.user));
      for (const tab of tabs) await untilList(tab, room, users);
    }
    assert.equal(backend.events.filter(({ type }) => type === "reset").length, 1);
    t.diagnostic(`${backend.events.length} events`);
  });
}
