// Measures what users notice of a failed node, with the settings of `flotilla init`, beside official servers with Redis Streams.
// ROWS selects rows by a regular expression.

import { setTimeout as delay } from "node:timers/promises";
import { next, open } from "../../../workers/test/lib/clients.mjs";
import { PATIENT, path, startCluster, until, untilWorkers } from "../../../workers/test/lib/cluster.mjs";
import { startRedis } from "../../../workers/test/lib/redis.mjs";

const CLIENTS = 60;
const NEW_USERS = 50;
const NEW_USER_PAUSE_MS = 100;
/** Long enough for late `disconnect` handlers. */
const SETTLE_MS = 3000;
const DEFAULT_CLIENT = { reconnection: true, transports: ["polling", "websocket"] };
const INIT = {
  ...Object.fromEntries(Object.keys(PATIENT).map((setting) => [setting, undefined])),
  "recovery.skip_middlewares": false,
};
const REGISTER = { NODE_OPTIONS: `--require "${path("node/register.js")}"` };
const APPS = { node: path("test/apps/user-list.js"), python: path("test/apps/user_list.py") };

/** Three nodes, the leader first, and three workers. */
async function startWorkers(hooks, language) {
  const cluster = await startCluster(hooks, 3, INIT);
  const { leader } = await cluster.nodes[0].status();
  const leads = (node) => Number(node.settings["node.name"] === leader);
  const servers = cluster.nodes.toSorted((one, other) => leads(other) - leads(one));
  const addApp = (env) => cluster.spawn(APPS[language], servers, { ...REGISTER, ...env });
  const apps = servers.map(() => addApp());
  const isSpread = async () => (await Promise.all(servers.map((it) => it.metric("flotilla_workers")))).every(Boolean);
  await until("a worker at each node", async () => (await isSpread()) || delay(200));
  await untilWorkers(servers, apps.length);
  return { servers, apps, addApp };
}

async function startOfficial(hooks) {
  const processes = await startCluster(hooks, 0);
  const { url } = await startRedis(hooks);
  const apps = [1, 2, 3].map(() => processes.spawn(APPS.node, [], { REDIS: url }));
  for (const app of apps)
    app.url = `http://127.0.0.1:${(await app.until("a port", () => /^port (\d+)/m.exec(app.output)))[1]}`;
  return { servers: apps, apps };
}

/** Each fault names its victim. With `isRemote`, the victim has no clients, but its worker serves some. */
const FAULTS = {
  "kill-follower": { victim: 2, signal: "SIGKILL" },
  "kill-leader": { victim: 0, signal: "SIGKILL" },
  "kill-node-of-worker": { victim: 2, signal: "SIGKILL", isRemote: true },
  "pause-node-of-worker": { victim: 2, signal: "SIGSTOP", isRemote: true },
  "slow-first-login": {},
};

function countOffline(apps) {
  const notes = apps.flatMap(({ output }) => [...output.matchAll(/^(in|out) (\d+) (\d+)$/gm)]);
  const last = new Map(notes.sort((one, other) => one[3] - other[3]).map(([, kind, user]) => [user, kind]));
  return [...last.values()].filter((kind) => kind === "out").length;
}

const median = (values) => values.toSorted((one, other) => one - other)[values.length >> 1];
const seconds = (ms) => (ms === undefined ? "" : `${(ms / 1000).toFixed(2)} s`);

async function measure(hooks, { servers, apps, addApp }, { victim, signal, isRemote }) {
  const healthy = servers.filter((_, index) => index !== victim);
  let users = 0;
  const arrive = (at) => open(hooks, at[users % at.length].url, { ...DEFAULT_CLIENT, auth: { user: users++ } });
  const clients = [];
  while (clients.length < CLIENTS) {
    clients.push(arrive(isRemote ? healthy : servers));
    await Promise.all([next(clients.at(-1), "hello"), delay(30)]);
  }
  await until("all upgrades", () => clients.every(({ io }) => io.engine.transport.name === "websocket"));
  if (!signal) await untilWorkers(servers, apps.push(addApp({ FIRST_LOGIN_MS: "2500" })));

  const closes = [];
  const returns = [];
  const failedAt = performance.now();
  for (const [index, client] of clients.entries()) {
    // A balancer would choose a healthy server.
    client.io.uri = healthy[index % healthy.length].url;
    client.once("disconnect", () => closes.push(performance.now() - failedAt));
    client.once("connect", () => returns.push(performance.now() - failedAt));
  }
  servers[victim]?.child.kill(signal);
  const logins = [];
  for (let count = 0; count < NEW_USERS; count += 1) {
    await delay(NEW_USER_PAUSE_MS);
    const began = performance.now();
    arrive(healthy).once("connect", () => logins.push(performance.now() - began));
  }
  await until("all clients", () => logins.length === NEW_USERS && returns.length === closes.length);
  await delay(SETTLE_MS);
  const times = [median(closes), median(returns), Math.max(...logins)].map(seconds);
  return [closes.length, ...times, logins.filter((ms) => ms > 500).length, countOffline(apps)];
}

const rows = ["official/kill-follower", ...Object.keys(FAULTS).flatMap((it) => [`node/${it}`, `python/${it}`])];
console.log(
  `| Row | Closed | After | Served again | Longest login | Logins over 0.5 s | Wrongly offline |\n|${" --- |".repeat(7)}`,
);
for (const row of rows.filter(
  (it) => it !== "python/slow-first-login" && new RegExp(process.env.ROWS ?? "").test(it),
)) {
  const [kind, fault] = row.split("/");
  const ends = [];
  const hooks = { after: (end) => ends.unshift(end) };
  try {
    const site = await (kind === "official" ? startOfficial(hooks) : startWorkers(hooks, kind));
    console.log(`| ${[row, ...(await measure(hooks, site, FAULTS[fault]))].join(" | ")} |`);
  } finally {
    for (const end of ends) await end();
  }
}
