// With the placement "single", no process serves or saves the data that it has loaded before another one served.
// SEED=n chooses other orders of the faults.

import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { describe, test } from "node:test";
import { setTimeout as delay } from "node:timers/promises";
import { Network } from "../lib/routes.mjs";
import { SEED, generator } from "../lib/random.mjs";
import { ask, connect, open } from "../lib/clients.mjs";
import { FLOTILLA, Process, path, startCluster, until, untilWorkers, within } from "../lib/cluster.mjs";
import { launch } from "../lib/launch.mjs";

const SINGLE = { "gateway.placement": "single", "raft.durability": "os", "gateway.worker_timeout": "6s" };
const RESTART = /standby exits, because another worker has served.*FLOTILLA_TAKEOVER=immediate/;
const GUNICORN = "gunicorn --threads 8 -b 127.0.0.1:0 notes:app";
/** The command, and its `KIND`. */
const PROGRAMS = {
  "Node.js": [["node", "-r", path("node/register.js"), "../notes.js"]],
  "Node.js without register": ["node ../notes.js"],
  uvicorn: ["uvicorn --host 127.0.0.1 --port 0 notes:app", "asgi"],
  "gunicorn --preload": [`${GUNICORN} --preload`, "wsgi"],
  flotilla_worker: ["python notes.py", "worker"],
};

async function startSite(t, [command, KIND]) {
  const cluster = await startCluster(t, 1, SINGLE);
  const NOTES = join(cluster.directory, "notes.json");
  writeFileSync(NOTES, "[]");
  return {
    cluster,
    start: (env) => launch(t, command, { KIND, NOTES, ...env }, cluster),
    stored: () => JSON.parse(readFileSync(NOTES, "utf8")),
    add: async (note) => ask(await connect(t, cluster.nodes[0].url), "add", note),
  };
}

/** Three supervised workers, each with a link that can be cut, and clients that add notes all the time. */
async function superviseUnderLoad(t, { cluster, start }, hasPages) {
  const network = new Network(t);
  const site = { network, acknowledged: [], workers: [], lastPid: 0 };
  let isOver = false;
  site.end = () => (isOver = true);
  t.after(site.end);
  for (const slot of [0, 1, 2]) {
    const { proxy } = await network.addRoute(slot, "node", cluster.nodes[0].addresses.gateway);
    (async () => {
      while (!isOver) {
        const worker = (site.workers[slot] = start({ FLOTILLA_URL: `ws://${proxy}` }));
        worker.url().then((url) => (worker.page = url), String);
        await worker.ended;
      }
    })();
  }
  const client = open(t, cluster.nodes[0].url, {
    reconnection: true,
    reconnectionDelay: 50,
    reconnectionDelayMax: 200,
  });
  const addByPage = async (url, note) => {
    const response = await fetch(`${url}/${note}`, { method: "POST" }).catch(() => undefined);
    if (response?.ok) site.acknowledged.push(note);
  };
  (async () => {
    for (let number = 0; !isOver; number += 1) {
      const note = `note-${number}`;
      const { page } = site.workers[number % 3];
      if (hasPages && page && number % 2) addByPage(page, note);
      else if (client.connected)
        client.emit("add", note, (pid) => (site.acknowledged.push(note), (site.lastPid = pid)));
      await delay(40);
    }
  })();
  site.untilServed = async () => {
    await untilWorkers(cluster.nodes, 3);
    site.lastPid = 0;
    return until("an ack", () => site.workers.find(({ group }) => group.includes(String(site.lastPid))));
  };
  return site;
}

const FAULTS = {
  "a stop": (_site, active) => active.stop("SIGTERM"),
  "a kill": (_site, active) => (active.signalGroup("SIGKILL"), active.ended),
  "a stop of a standby": ({ workers }, active) => workers.find((worker) => worker !== active).stop("SIGTERM"),
  async "a cut, and a stop behind it"(site, active) {
    const { lastPid } = site;
    const slot = site.workers.indexOf(active);
    const repair = await site.network.block(({ from }) => from === slot, "dropped");
    await until("another worker", () => site.lastPid !== lastPid);
    await active.stop("SIGTERM");
    await repair();
  },
  async "a cut that ends"(site, active) {
    const { lastPid } = site;
    const slot = site.workers.indexOf(active);
    const repair = await site.network.block(({ from }) => from === slot, "refused");
    await until("another worker", () => site.lastPid !== lastPid);
    await repair();
  },
  async "a deployment"(site) {
    for (const slot of [0, 1, 2]) {
      await site.workers[slot].stop("SIGTERM");
      await site.untilServed();
    }
  },
};

describe("a standby", { concurrency: 2 }, () => {
  for (const [name, program] of Object.entries(PROGRAMS)) {
    test(`${name}: exits when its turn comes, without shutdown code, and counts as no crash`, async (t) => {
      const { cluster, start, stored, add } = await startSite(t, program);
      const [node] = cluster.nodes;
      const first = start();
      const firstPid = await add(1);
      const [standby, stopped] = [start(), start()];
      await untilWorkers([node], 3);
      await add(2);
      assert.equal(await stopped.stop("SIGTERM"), 0, stopped.output);
      assert.match(stopped.output, /without the application's shutdown code/);

      first.child.kill("SIGTERM");
      const end = await within("the standby's exit", standby.ended, () => standby.output);
      assert.equal(end, name.includes("preload") ? "SIGKILL" : 75, standby.output);
      assert.match(standby.output, RESTART);
      assert.deepEqual(stored(), [1, 2, `end of ${firstPid}`], "standbys wait for the shutdown code");
      start();
      await add(3);
      assert.deepEqual(stored(), [1, 2, `end of ${firstPid}`, 3]);
      assert.equal(await node.metric("flotilla_workers_lost_total"), 0);
    });
  }

  for (const [index, name] of ["Node.js", "uvicorn"].entries()) {
    test(`${name}: each acknowledged note outlasts all faults`, async (t) => {
      const place = await startSite(t, PROGRAMS[name]);
      const site = await superviseUnderLoad(t, place, true);
      const random = generator(SEED + index);
      const faults = Object.entries(FAULTS).map((fault) => [random(), ...fault]);
      for (const [, fault, inject] of faults.sort(([one], [other]) => one - other)) {
        await inject(site, await site.untilServed());
        await site.untilServed();
        const acknowledged = [...site.acknowledged];
        const stored = new Set(place.stored());
        assert.deepEqual(
          acknowledged.filter((note) => !stored.has(note)),
          [],
          `after ${fault}`,
        );
      }
      site.end();
    });

    test(`${name}: its age counts from its start, and its data stays old after a restart of all nodes`, async (t) => {
      const { cluster, start, add } = await startSite(t, PROGRAMS[name]);
      const network = new Network(t);
      const route = await network.addRoute("late", "node", cluster.nodes[0].addresses.gateway);
      const repair = await network.block(() => true, "refused");
      const late = start({ FLOTILLA_URL: `ws://${route.proxy}`, FLOTILLA_TAKEOVER: "restart" });
      const first = start();
      await add(1);
      assert.equal((await fetch(`${await late.url()}/2`)).status, 503, "a process without a link serves no page");
      await first.stop("SIGTERM");
      await cluster.nodes[0].stop("SIGKILL");
      await cluster.resume(cluster.nodes[0], { "gateway.address": route.target });
      await repair();
      assert.equal(await within("the exit", late.ended, () => late.output), 75);
    });

    test(`${name}: takes over at once if it loads nothing, and with a warning in development`, async (t) => {
      const { cluster, start, add } = await startSite(t, PROGRAMS[name]);
      const env = { FLOTILLA_TAKEOVER: "immediate" };
      const first = start(env);
      await add(1);
      const second = start(env);
      await untilWorkers(cluster.nodes, 2);
      await first.stop("SIGTERM");
      assert.equal(await add(2), second.pid);

      const [listen, gateway] = [await cluster.reserve(), await cluster.reserve()];
      const ports = { listen, gateway, admin: "127.0.0.1:0", push: "127.0.0.1:0", cluster: "127.0.0.1:0" };
      const flags = Object.entries(ports).flatMap(([key, address]) => ["--set", `${key}.address=${address}`]);
      const options = { cwd: cluster.directory };
      const dev = new Process(FLOTILLA, ["dev", "--set", "gateway.placement=single", ...flags], {}, options);
      t.after(() => dev.stop("SIGKILL"));
      const inDev = async () => {
        const worker = start({ FLOTILLA_URL: `ws://${gateway}` });
        // A response shows that the worker has had a lease.
        await until("a page", async () => (await fetch(`${await worker.url()}/page`)).ok);
        await worker.says(/linked to the node/);
        return worker;
      };
      const [active, standby] = [await inDev(), await inDev()];
      await active.stop("SIGTERM");
      await standby.says(/takes over with the data that it loaded.*In production it would exit/);
      assert.doesNotMatch(active.output + second.output, /takes over/);
    });
  }

  const SHARING = [
    ["gunicorn -w 2", [`${GUNICORN} -w 2`, "wsgi"]],
    [
      "Node.js in a cluster",
      [
        [
          "node",
          "-e",
          `const c = require("cluster"); c.setupPrimary({ exec: "../notes.js", execArgv: [] }); c.fork(); c.fork()`,
        ],
      ],
    ],
  ];
  for (const [name, program] of SHARING) {
    test(`${name}: exits at its start if it shares the active worker's port`, async (t) => {
      const app = (await startSite(t, program)).start();
      await until("the fix", () =>
        /shares its port with the active worker.*Give each worker its own port/.test(app.output),
      );
    });
  }
});
