// Crosses each way in with each way to refuse, while broadcasts run. Judges the packets on each connection.
// The exceptions are those of "When checks run" in docs/concepts/workers.md.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as delay } from "node:timers/promises";
import { path, until, untilWorkers } from "../lib/cluster.mjs";
import { rawClient } from "../lib/raw-client.mjs";
import { signToken } from "../lib/tokens.mjs";
import { PUSH_KEY, startPushCluster } from "../python/push.mjs";

const SECRET = "the secret of the test of refusals";
const OPTIONAL = "/optional";
const REQUIRED = "/required";
const SETTINGS = {
  "namespaces./optional.recovery.skip_middlewares": true,
  "namespaces./required.recovery.skip_middlewares": false,
  "auth.namespaces": `${OPTIONAL},${REQUIRED}`,
  "auth.secrets": SECRET,
  "engine.check_origin": true,
  "engine.cors_origins": "http://page.test,http://refused-from-1.test,http://refused-from-2.test",
};

const OF_NODES = ["the node's origin", "token", "revocation"];
const PYTHON = {
  file: "guarded.py",
  login: "connect",
  refusals: ["HTTP middleware", "origin", "connect", ...OF_NODES],
};
const APPLICATIONS = {
  "Node.js": {
    file: "guarded.js",
    login: "middleware",
    refusals: ["HTTP middleware", "allowRequest", "middleware", ...OF_NODES],
  },
  Python: PYTHON,
  "Python with always_connect": { ...PYTHON, env: { ALWAYS_CONNECT: "1" }, late: "connect" },
};

let lastUser = 0;

/** One user, who is refused in one way or in none. */
class Visit {
  user = `user-${(lastUser += 1)}`;
  token = signToken(SECRET, { sub: this.user, iat: Math.floor(Date.now() / 1000) - 5 });
  namespace = OPTIONAL;
  /** The worker that decides. */
  generation = 1;

  constructor(t, site, refusal) {
    this.t = t;
    this.site = site;
    this.refusal = refusal;
  }

  async open(url, pollUrl) {
    const origins = { "the node's origin": "foreign", origin: `refused-from-${this.generation}` };
    const headers = {
      origin: `http://${origins[this.refusal] ?? "page"}.test`,
      "x-client": this.user,
      "x-refuse": this.refusal,
      "x-from": this.generation,
    };
    this.client = await rawClient(this.t, url, { headers, pollUrl });
  }

  async revoke() {
    if (this.refusal === "revocation") await this.site.call("revoke", { sub: this.user });
  }

  connect(claim) {
    const token = this.refusal === "token" ? signToken("another secret", { sub: this.user }) : this.token;
    this.client.send("connect", this.namespace, { token, ...claim });
    this.probe();
  }

  probe() {
    this.client.send("event", this.namespace, ["probe"], 1);
  }

  async enter(url, pollUrl) {
    await this.open(url, pollUrl);
    await this.revoke();
    this.connect();
  }

  async recover(namespace) {
    this.namespace = namespace;
    const before = await rawClient(this.t, this.site.own.url);
    before.send("connect", namespace, { token: this.token });
    await before.first("event", namespace);
    before.close();
    await this.site.broadcasts();
    this.before = before.all("event", namespace);
    await this.open(this.site.other.url);
    await this.revoke();
    this.connect(before.claim(namespace));
  }

  isOut(namespace = this.namespace) {
    const { client } = this;
    return client.isClosed || ["connect_error", "disconnect"].some((type) => client.all(type, namespace).length > 0);
  }

  /** How often the deciding worker has run steps that begin with this name. */
  runs(step) {
    return this.site.workers[this.generation - 1].output.split(`${this.user} ${this.generation} ${step}`).length - 1;
  }

  async judge({ login, late }) {
    const { client, namespace } = this;
    const isAnswered = () => client.all("ack", namespace).some(({ data }) => data[0] === this.generation);
    await client.until("a verdict", () => this.isOut() || isAnswered());
    await this.site.broadcasts();
    if (this.refusal !== "none") {
      assert.deepEqual([this.isOut(), this.runs("handler")], [true, 0]);
      if (this.refusal !== late) assert.deepEqual(client.all("event", namespace), []);
      return;
    }
    await client.until("a broadcast and a handler", () => client.all("event", namespace)[0] && this.runs("handler"));
    assert.deepEqual([this.isOut(), this.runs(login)], [false, 1]);
    const numbers = [...(this.before ?? []), ...client.all("event", namespace)].map(({ data }) => data[1]);
    assert.deepEqual(
      numbers,
      numbers.map((_, index) => numbers[0] + index),
    );
  }
}

const WAYS = {
  "a first connect": (visit, { own }) => visit.enter(own.url),
  "a relayed poll": (visit, { own, other }) => visit.enter(other.url, own.url),
  "the application's port": (visit, { url }) => visit.enter(url),
  "polls at the application's port": (visit, { url }) => visit.enter(url, url),
  "a recovery": (visit) => visit.recover(OPTIONAL),
  "a recovery with skip_middlewares = false": (visit) => visit.recover(REQUIRED),
  async "a second namespace"(visit, { other }) {
    await visit.open(other.url);
    visit.client.send("connect", "/", {});
    await visit.client.until("the first namespace", () => visit.client.all("connect", "/")[0] || visit.isOut("/"));
    await visit.revoke();
    visit.connect();
  },
};

/** Two nodes that broadcast numbers. Workers link to `own`. */
async function startSite(t) {
  let isRunning = true;
  let sent = 0;
  // This hook must run before the one that stops the nodes.
  t.after(() => ((isRunning = false), site.running));
  const site = { workers: [] };
  site.cluster = await startPushCluster(t, 1, SETTINGS);
  site.own = site.cluster.nodes[0];
  site.other = await site.cluster.addNode(SETTINGS);
  site.call = async (name, body) => {
    const request = { method: "POST", headers: { authorization: `Bearer ${PUSH_KEY}` }, body: JSON.stringify(body) };
    const response = await fetch(`${site.own.pushUrl}/v1/${name}`, request);
    assert.equal(response.status, 200, await response.text());
  };
  site.running = (async () => {
    for (; isRunning; sent += 1) {
      for (const namespace of [OPTIONAL, REQUIRED])
        await site.call("emit", { to: { namespace, everyone: true }, event: "private", args: [sent] });
      do await delay(40);
      while (isRunning && site.isStarting);
    }
  })();
  site.broadcasts = (count = sent + 2) => until("further broadcasts", () => sent >= count);
  return site;
}

async function startWorker(t, site, { file, env }, generation) {
  // Broadcasts pause, and leave the cores to the new process.
  site.isStarting = true;
  const variables = { ...env, GENERATION: generation, FLOTILLA_HANDOVER: "seamless" };
  const worker = site.cluster.spawn(path(`test/apps/${file}`), [site.own], variables);
  t.after(() => worker.stop("SIGKILL"));
  site.workers[generation - 1] = worker;
  const [, port] = await worker.until("a port", () => /^port (\d+)$/m.exec(worker.output));
  site.url = `http://127.0.0.1:${port}`;
  await untilWorkers(site.cluster.nodes, generation);
  site.isStarting = false;
}

/** A client gets broadcasts until the next worker refuses it. It must not recover its socket then. */
async function handOver(t, site, application) {
  const runsAgain = (refusal) => !["the node's origin", "token"].includes(refusal);
  const visits = ["none", ...application.refusals].filter(runsAgain).map((refusal) => new Visit(t, site, refusal));
  for (const visit of visits) {
    visit.generation = 2;
    await visit.open(site.other.url);
    visit.connect();
    await visit.client.first("ack", OPTIONAL);
  }
  await startWorker(t, site, application, 2);
  for (const visit of visits) await visit.revoke();
  const revoked = visits.find(({ refusal }) => refusal === "revocation");
  await until("the revocation", () => site.workers[0].output.includes(`${revoked.user} 1 disconnect`));
  await site.workers[0].stop("SIGTERM");
  for (const visit of visits)
    await t.test(`a handover, refusal: ${visit.refusal}`, async () => {
      visit.probe();
      await visit.judge({ ...application, late: visit.refusal });
      if (visit.refusal === "none") return;
      const claim = visit.client.claim(OPTIONAL);
      await visit.open(site.own.url);
      visit.connect(claim);
      await visit.judge(application);
    });
}

test("a refused client gets no broadcast and reaches no handler, and a good one is checked once", async (t) => {
  const site = await startSite(t);
  for (const [name, application] of Object.entries(APPLICATIONS))
    await t.test(name, { concurrency: 14 }, async (t) => {
      await untilWorkers(site.cluster.nodes, 0);
      await startWorker(t, site, application, 1);
      const cells = Object.entries(WAYS).flatMap(([way, enter]) =>
        ["none", ...application.refusals].map((refusal) =>
          t.test(`${way}, refusal: ${refusal}`, async (t) => {
            const visit = new Visit(t, site, refusal);
            await enter(visit, site);
            await visit.judge(application);
          }),
        ),
      );
      await Promise.all(cells);
      await handOver(t, site, application);
    });
});
