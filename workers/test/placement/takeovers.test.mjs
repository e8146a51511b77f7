// With the placement "single", no process serves or saves the data that it has loaded before another one served.
// SEED=n chooses other orders of the faults, other lengths of the shutdown code, and the web server for Python.

import assert from "node:assert/strict";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, describe, test } from "node:test";
import { setTimeout as delay } from "node:timers/promises";
import { Network } from "../lib/routes.mjs";
import { addressReserver } from "../lib/ports.mjs";
import { SEED, generator } from "../lib/random.mjs";
import { ask, connect, open } from "../lib/clients.mjs";
import { FLOTILLA, Process, path, startCluster, until, untilWorkers, within } from "../lib/cluster.mjs";
import { launch } from "../lib/launch.mjs";

const SINGLE = { "gateway.placement": "single", "raft.durability": "os", "gateway.worker_timeout": "6s" };
const RESTART = /standby exits, because another worker has been active.*FLOTILLA_TAKEOVER=immediate/;
const GUNICORN = "gunicorn --threads 8 -b 127.0.0.1:0 notes:app";
/** The command, and its `KIND`. */
const PROGRAMS = {
  "Node.js": [["node", "-r", path("node/register.js"), "../notes.js"]],
  "Node.js without register": ["node ../notes.js"],
  uvicorn: ["uvicorn --host 127.0.0.1 --port 0 notes:app", "asgi"],
  "gunicorn --preload": [`${GUNICORN} --preload`, "threading"],
  flotilla_worker: ["python notes.py", "worker"],
};

const PYTHON_SERVERS = [
  ["uvicorn", PROGRAMS.uvicorn],
  ["gunicorn with threads", [GUNICORN, "threading"]],
  ["gunicorn with gevent", ["gunicorn -k gevent -b 127.0.0.1:0 notes:app", "gevent"]],
];
const LONGEST_SAVE_MS = 10_000;
/** A deployment stops three workers, and each stop can restart all three. */
const MAX_STARTS_PER_FAULT = 12;

// Removed after all tests, because a worker writes its notes until the last hook of its test.
const ROOT = mkdtempSync(join(tmpdir(), "flotilla-notes-"));
after(() => rmSync(ROOT, { recursive: true }));

async function startSite(t, [command, KIND], settings) {
  const cluster = await startCluster(t, 1, { ...SINGLE, ...settings });
  const NOTES = join(mkdtempSync(join(ROOT, "site-")), "notes.json");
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
  const site = { cluster, network, acknowledged: [], drafts: [], workers: [], started: [], lastPid: 0, isQuiet: false };
  const openPages = new Set();
  let isOver = false;
  site.end = () => (isOver = true);
  t.after(site.end);
  for (const slot of [0, 1, 2]) {
    const { proxy } = await network.addRoute(slot, "node", cluster.nodes[0].addresses.gateway);
    (async () => {
      while (!isOver) {
        const worker = (site.workers[slot] = start({ FLOTILLA_URL: `ws://${proxy}` }));
        site.started.push(worker);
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
    openPages.add(note);
    const response = await fetch(`${url}/${note}`, { method: "POST" }).catch(() => undefined);
    openPages.delete(note);
    if (response?.ok) site.acknowledged.push(note);
  };
  (async () => {
    for (let number = 0; !isOver; number += 1) {
      const note = `note-${number}`;
      const { page } = site.workers[number % 3];
      await until("the end of the quiet", () => !site.isQuiet);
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
  /** Adds a change that only the shutdown code saves, and sets how long that code takes. */
  site.addDraft = async (shutdownMs) => {
    const draft = `draft-${site.drafts.length}`;
    site.drafts.push(draft);
    assert.deepEqual(await ask(client, "draft", draft, shutdownMs), site.drafts, "the active worker has all drafts");
  };
  /** A handler that is already running at a pause may write late, so the pause begins between handlers. */
  site.pause = async (worker) => {
    site.isQuiet = true;
    await until("the last page", () => openPages.size === 0);
    site.acknowledged.push(await ask(client, "add", "before the pause").then(() => "before the pause"));
    worker.signalGroup("SIGSTOP");
    site.isQuiet = false;
  };
  site.output = () => site.started.map(({ output }) => output).join("");
  site.starts = () => site.output().match(/^loaded$/gm).length;
  return site;
}

const FAULTS = {
  async "a stop"(site, active, random) {
    await site.addDraft(random() * LONGEST_SAVE_MS);
    await active.stop("SIGTERM");
  },
  async "a restart of all workers at once"(site, _active, random) {
    await site.addDraft(random() * LONGEST_SAVE_MS);
    await Promise.all(site.workers.map((worker) => worker.stop("SIGTERM")));
  },
  async "a pause beyond the lease"(site, active) {
    await site.pause(active);
    await until("another worker", () => !active.group.includes(String(site.lastPid)));
    active.signalGroup("SIGCONT");
  },
  async "a stop after that of the node"(site, active, random) {
    const [node] = site.cluster.nodes;
    await site.addDraft(random() * LONGEST_SAVE_MS);
    await node.stop(random() < 0.5 ? "SIGTERM" : "SIGKILL");
    // The proxies would still accept connections.
    const repair = await site.network.block(() => true, "refused");
    await until("a worker without a link", async () => (await fetch(`${active.page}/refused`)).status === 503);
    await active.stop("SIGTERM");
    const { listen, gateway } = node.addresses;
    await site.cluster.resume(node, { "listen.address": listen, "gateway.address": gateway });
    await repair();
  },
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

  test("an active flotilla_worker saves at SIGTERM although it has imported flotilla_socketio", async (t) => {
    const { start, stored, add } = await startSite(t, PROGRAMS.flotilla_worker);
    const active = start({ IMPORTS_EMITTER: "1", FLOTILLA_STANDBY_EMITS: "local" });
    const pid = await add(1);
    // The guard of a starting process takes the signals back from the event loop only after a pause.
    await delay(300);
    assert.equal(await active.stop("SIGTERM"), 0, active.output);
    assert.deepEqual(stored(), [1, `end of ${pid}`], active.output);
  });

  const python = PYTHON_SERVERS[SEED % PYTHON_SERVERS.length];
  for (const [index, [name, program]] of [["Node.js", PROGRAMS["Node.js"]], python].entries()) {
    test(`${name}: each acknowledged change outlasts all faults`, async (t) => {
      const reserve = addressReserver(t);
      const addresses = { "listen.address": await reserve(), "gateway.address": await reserve() };
      const place = await startSite(t, program, addresses);
      const site = await superviseUnderLoad(t, place, true);
      const random = generator(SEED + index);
      const faults = Object.entries(FAULTS).map((fault) => [random(), ...fault]);
      for (const [, fault, inject] of faults.sort(([one], [other]) => one - other)) {
        const active = await site.untilServed();
        const starts = site.starts();
        await inject(site, active, random);
        await site.untilServed();
        const acknowledged = [...site.acknowledged];
        const stored = new Set(place.stored());
        assert.deepEqual(
          acknowledged.filter((note) => !stored.has(note)),
          [],
          `after ${fault}`,
        );
        assert.doesNotMatch(site.output(), /overwrites newer notes/, `after ${fault}`);
        assert.ok(site.starts() - starts <= MAX_STARTS_PER_FAULT, `${site.starts() - starts} starts after ${fault}`);
      }
      await site.addDraft(0);
      site.end();
    });

    test(`${name}: runs no shutdown code if it is stopped before it listens`, async (t) => {
      const { start, stored } = await startSite(t, program);
      const early = start({ NEVER_LISTENS: "1", FLOTILLA_STANDBY_EMITS: "local" });
      await early.says(/^loaded$/m);
      assert.equal(await early.stop("SIGTERM"), 0, early.output);
      assert.match(early.output, /without the application's shutdown code/);
      assert.deepEqual(stored(), []);
    });

    test(`${name}: the active worker saves if it is stopped as its node dies`, async (t) => {
      const { cluster, start, stored, add } = await startSite(t, program);
      const [node] = cluster.nodes;
      const active = start();
      const pid = await add(1);
      start();
      await untilWorkers([node], 2);
      await add(2);
      // The signal is pending when the worker notices the end of its link, so it has not dialled yet.
      active.signalGroup("SIGSTOP");
      await node.stop("SIGKILL");
      active.signalGroup("SIGTERM");
      active.signalGroup("SIGCONT");
      await within("the exit", active.ended, () => active.output);
      assert.deepEqual(stored(), [1, 2, `end of ${pid}`], active.output);
    });

    test(`${name}: a paused worker that is stopped does not overwrite a successor that started later`, async (t) => {
      const { cluster, start, stored, add } = await startSite(t, program);
      const paused = start();
      await add(1);
      paused.signalGroup("SIGSTOP");
      const standby = start({ FLOTILLA_TAKEOVER: "immediate" });
      await standby.says(/linked to the node/);
      await untilWorkers(cluster.nodes, 1);
      await add(2);
      paused.signalGroup("SIGTERM");
      paused.signalGroup("SIGCONT");
      await within("the exit", paused.ended, () => paused.output);
      assert.deepEqual(stored(), [1, 2], paused.output);
    });

    test(`${name}: a paused worker learns of its successor from a healthy node`, async (t) => {
      const { cluster, start, stored, add } = await startSite(t, program);
      const paused = start();
      await add(1);
      paused.signalGroup("SIGSTOP");
      // The node closes the link before the successor starts, so no frame tells the paused worker of it.
      await untilWorkers(cluster.nodes, 0);
      start();
      await add(2);
      paused.signalGroup("SIGTERM");
      paused.signalGroup("SIGCONT");
      await within("the exit", paused.ended, () => paused.output);
      assert.deepEqual(stored(), [1, 2], paused.output);
    });

    test(`${name}: starts once after a crash, and waits for a slow exit only until the timeout`, async (t) => {
      const { cluster, start, add } = await startSite(t, program, { "gateway.save_timeout": "1s" });
      const [node] = cluster.nodes;
      const crashed = start();
      await add(1);
      crashed.signalGroup("SIGKILL");
      await untilWorkers([node], 0);
      const slow = start();
      const client = await connect(t, node.url);
      await ask(client, "draft", "never saved", 600_000);
      assert.equal(slow.output.match(/^loaded$/gm).length, 1, slow.output);

      const standby = start();
      await untilWorkers([node], 2);
      slow.child.kill("SIGTERM");
      await node.until("the warning", () => node.output.includes("has not exited within gateway.save_timeout"));
      await until("the standby's exit", () => RESTART.test(standby.output));
    });
  }

  for (const name of ["Node.js", "uvicorn"]) {
    test(`${name}: its age counts from its start, and its data stays old after a restart of all nodes`, async (t) => {
      const { cluster, start, add } = await startSite(t, PROGRAMS[name]);
      const network = new Network(t);
      const route = await network.addRoute("late", "node", cluster.nodes[0].addresses.gateway);
      const repair = await network.block(() => true, "refused");
      const late = start({ FLOTILLA_URL: `ws://${route.proxy}`, FLOTILLA_TAKEOVER: "restart" });
      const first = start();
      await add(1);
      assert.equal((await fetch(`${await late.url()}/2`)).status, 503, "a process without a link serves no page");
      const headers = { "Flotilla-Refuse-With": "425" };
      assert.equal((await fetch(`${await late.url()}/2`, { headers })).status, 425, "a balancer may retry this");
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

  const JOBS = {
    "a Node.js process that has not listened for an hour": [
      "node",
      "-e",
      `process.uptime = () => 3600; require("../notes.js")`,
    ],
    "a Celery worker": ["python", "-c", `import sys; sys.modules["celery.apps.worker"] = sys; import notes`],
  };
  for (const [name, command] of Object.entries(JOBS)) {
    test(`${name} is a job, and runs its shutdown code`, async (t) => {
      const { start } = await startSite(t, [command, "threading"]);
      const job = start({ NEVER_LISTENS: "1", FLOTILLA_STANDBY_EMITS: "local" });
      await job.says(/^loaded$/m);
      await job.stop("SIGTERM");
      assert.match(job.output, /^shutdown code$/m);
    });
  }

  const SHARING = [
    ["gunicorn -w 2", [`${GUNICORN} -w 2`, "threading"]],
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
