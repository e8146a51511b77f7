// A real Prometheus, started as `flotilla dev --nodes 3` prints it, must show each incident of an application.

import assert from "node:assert/strict";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, test } from "node:test";
import { setTimeout as delay } from "node:timers/promises";
import { ask, connect, next, open } from "../lib/clients.mjs";
import { FLOTILLA, PATIENT, Process, argumentsOf, path, startCluster, until } from "../lib/cluster.mjs";
import { untilConnected } from "../lib/connect.mjs";
import { portReserver } from "../lib/ports.mjs";
import { lacksSmallDisk, smallDisk } from "../lib/small-disk.mjs";

// The printed command must quote this name, and `rule_files` must not take it for a pattern.
const FOLDER = mkdtempSync(join(tmpdir(), "flotilla's metrics [x] *? "));
after(() => rmSync(FOLDER, { recursive: true, maxRetries: 5 }));

const { panels } = JSON.parse(readFileSync(path("../deploy/grafana/overview.json"), "utf8"));
const VARIABLES = { job: "flotilla", namespace: "", cluster: "", __rate_interval: "10s" };
const PATIENCE = 90_000;

function start(t, command, args, env) {
  const started = new Process(command, args, env, { cwd: FOLDER });
  t.after(() => started.stop("SIGKILL"));
  return started;
}

async function startDev(t) {
  const ports = ["listen", "admin", "gateway", "push"].map((name) => [`${name}.address`, "127.0.0.1:0"]);
  const settings = { ...PATIENT, ...Object.fromEntries(ports), "raft.durability": "os", "metrics.events": "save,load" };
  const dev = start(t, FLOTILLA, ["dev", "--nodes", "3", "--no-tokens", ...argumentsOf(settings)]);
  await dev.until("the greeting", () => dev.output.includes("export FLOTILLA_PUSH_URL"));
  return (pattern) => pattern.exec(dev.output)?.[1];
}

/** Shortens the times of the written files, and resolves to a function that runs a query. */
async function startPrometheus(t, command) {
  for (const [name, pattern, shorter] of [
    ["prometheus.yml", /interval: 5s/g, "interval: 1s"],
    // The rule with `absent` keeps its time, because Prometheus needs 5 s to find its targets.
    ["alerts.yml", /(?<!absent.*\n +)for: 1m/g, "for: 2s"],
  ]) {
    const file = join(FOLDER, ".flotilla/dev-nodes", name);
    writeFileSync(file, readFileSync(file, "utf8").replace(pattern, shorter));
  }
  return runPrometheus(t, command);
}

/** `command` ends with a port, which this replaces. */
async function runPrometheus(t, command) {
  const port = await (await portReserver(t))();
  const prometheus = start(t, "sh", ["-c", `exec ${command.replace(/\d+$/, port)}`]);
  await prometheus.until("its start", () => prometheus.output.includes("ready to receive"));
  return async (query) => {
    const response = await fetch(`http://127.0.0.1:${port}/api/v1/query?${new URLSearchParams({ query })}`);
    const { data, error } = await response.json();
    assert.ifError(error);
    return data.result;
  };
}

/** The first query of a panel of the overview. */
function panel(title) {
  const { expr } = panels.find((it) => it.title === title).targets[0];
  return `(${expr.replace(/\$(\w+)/g, (_, name) => VARIABLES[name])})`;
}

const firing = (name, labels = "") => `ALERTS{alertstate="firing", alertname="Flotilla${name}", ${labels}}`;

test("Prometheus watches the cluster of flotilla dev", async (t) => {
  const printed = await startDev(t);
  const startWorker = () =>
    start(t, process.execPath, ["-r", path("node/register.js"), path("test/apps/incidents.js")], {
      FLOTILLA_URL: printed(/export FLOTILLA_URL=(.*)/),
    });
  const status = async () => (await fetch(`${printed(/Metrics +(\S+)\/metrics/)}/status`)).json();
  let worker = startWorker();
  const clients = [];
  const options = { transports: ["websocket"], reconnection: true };
  while (clients.length < 3) clients.push(await connect(t, printed(/Clients +(\S+)/), options));
  const query = await startPrometheus(t, printed(/^ +(prometheus .*)/m));

  async function shows(...queries) {
    for (const text of queries)
      await until(text, async () => (await query(text)).length > 0 || delay(300), status, PATIENCE);
  }
  async function warns(pattern) {
    const { warnings, problems, degraded } = await status();
    assert.match(warnings.join("\n"), pattern);
    assert.deepEqual([problems, degraded], [[], false]);
  }

  const names = ["save", "load", "search"];
  for (let count = 0; count < 12; count++)
    await Promise.all(clients.flatMap((client) => names.map((name) => ask(client, name, {}))));
  // `typing` never gets its ack.
  const plans = { save: {}, load: {}, search: {}, typing: {} };
  const traffic = setInterval(() => {
    for (const client of clients.filter(({ connected }) => connected))
      for (const [name, plan] of Object.entries(plans)) client.emit(name, plan, () => {});
  }, 500);
  t.after(() => clearInterval(traffic));

  await t.test("a healthy run with a deployment fires nothing", async () => {
    await shows(`${panel("Nodes")} == 3`, `${panel("Connections")} == 3`, `${panel("Events")} > 0`);
    const old = worker;
    worker = startWorker();
    await shows("sum(flotilla_workers) == 2");
    await old.stop("SIGTERM");
    await shows("max_over_time(sum(flotilla_workers)[15s:1s]) == 1", `${panel("Lost workers")} == 0`);
    assert.deepEqual(await query('last_over_time(ALERTS{alertstate="firing"}[1h])'), []);
    assert.deepEqual(await query('ALERTS{severity="page"}'), []);
    await warns(/^$/);
  });

  const url = printed(/Clients +(\S+)/);
  /** Emits from each client five times a second, until the test ends. */
  function repeat(t, senders, name, plan) {
    const timer = setInterval(() => senders.forEach((client) => client.emit(name, plan, () => {})), 200);
    t.after(() => clearInterval(timer));
  }

  await t.test("one bad client, a rate limit, optional acks and a bot cause no page", async (t) => {
    const bad = await connect(t, url, { transports: ["websocket"] });
    repeat(t, [bad], "save", { fails: true });
    repeat(t, clients, "load", { floods: true });
    repeat(t, clients, "search", { skipsAck: true });
    const bot = open(t, url, { auth: { user: "bot" } }).on("connect_error", () => bot.disconnect());
    const attempts = setInterval(() => bot.connect(), 200);
    t.after(() => clearInterval(attempts));
    await shows(firing("SomeHandlersFail"), firing("AcksMissing", 'event="other"'));
    await warns(/handlers fail for "save".*\n.*missing for "search"/);
    assert.ok(bot.refusals.length > 10);
    assert.deepEqual(await query('last_over_time(ALERTS{severity="page", alertname=~".*(Fail|Acks).*"}[1h])'), []);
    assert.deepEqual(await query('flotilla_event_acks_overdue_total{event="load"} > 0'), []);
    assert.deepEqual(await query("max_over_time(flotilla_logins_failing[1h]) > 0"), []);
  });

  await t.test("failing connection handlers, and refused logins", async (t) => {
    await ask(clients[0], "break", "connection");
    const users = await Promise.all(Array.from({ length: 30 }, (_, user) => connect(t, url, { auth: { user } })));
    await ask(clients[0], "break", "io.use");
    for (const user of users) user.close();
    await Promise.all(users.map((_, user) => next(open(t, url, { auth: { user } }), "connect_error")));
    await shows(firing("ConnectionHandlersFail"), firing("LoginsRefused"));
    await warns(/nearly all are now rejected/);
    await ask(clients[0], "break", "");
  });

  await t.test("slow handlers", async () => {
    plans.search = { ms: 3000 };
    await shows(firing("AcksSlow", 'event="other"'), `${panel("Ack latency, p95")} > 2.5`);
    await warns(/slower than usual for "search"/);
    plans.search = { ms: 8000 };
  });

  await t.test("hung handlers", async () => {
    plans.load = { ms: 3_600_000 };
    await shows(firing("AcksStopped", 'event="load"'), `${panel("Overdue acks")} > 0`, `${panel("Pending acks")} > 0`);
    await warns(/missing for "load"/);
  });

  await t.test("very slow handlers", () => shows(firing("EventsWait"), `${panel("Ack latency, p95")} > 5`));

  await t.test("failing handlers", async () => {
    plans.save = { fails: true };
    await shows(firing("HandlersFail", 'event="save"'), `${panel("Failed events")} > 0.5`);
    await warns(/handlers fail for "save"/);
  });

  await t.test("a crash loop", async () => {
    clearInterval(traffic);
    for (let count = 0; count < 3; count++) {
      // A client that arrives before the worker has to repeat its handshake.
      const client = await untilConnected(open(t, printed(/Clients +(\S+)/), options));
      client.emit("crash");
      await until("the crash", () => worker.child.exitCode !== null);
      client.close();
      worker = startWorker();
    }
    await shows(firing("WorkersCrash"), `${panel("Lost workers")} >= 3`);
    // In development, the status forgets a crash when the next worker connects.
    await until("the end of the warning", async () => !/crashed/.test((await status()).warnings.join()));
  });

  await t.test("a killed node, which Prometheus finds again after its restart", async () => {
    process.kill(Number(printed(/n3: kill -9 (\d+)/)), "SIGKILL");
    await shows(`last_over_time(${firing("NodeDown", 'instance="n3"')}[1h])`);
    await shows(`count_over_time((${panel("Nodes")} == 2)[30s:1s])`, `${panel("Nodes")} == 3`);
  });
});

test("a disk that fills up opens a ticket", { skip: lacksSmallDisk() }, async (t) => {
  const disk = await smallDisk(t);
  const { nodes } = await startCluster(t, 1, { "raft.durability": "os", data_dir: join(disk, "data") });
  const rules = readFileSync(path("../deploy/alerts.yml"), "utf8");
  writeFileSync(join(FOLDER, "disk-alerts.yml"), rules.replaceAll("for: 1m", "for: 2s"));
  const config = {
    global: { scrape_interval: "1s", evaluation_interval: "1s" },
    rule_files: ["disk-alerts.yml"],
    scrape_configs: [{ job_name: "flotilla", static_configs: [{ targets: [nodes[0].addresses.admin] }] }],
  };
  writeFileSync(join(FOLDER, "disk.yml"), JSON.stringify(config));
  const query = await runPrometheus(
    t,
    "prometheus --config.file=disk.yml --storage.tsdb.path=disk-data --web.listen-address=127.0.0.1:0",
  );
  const shows = (text) => until(text, async () => (await query(text)).length > 0 || delay(300));

  await shows("flotilla_disk_low == 0");
  assert.deepEqual(await query('ALERTS{alertname="FlotillaDiskFillsUp"}'), []);
  writeFileSync(join(disk, "other-files"), Buffer.alloc(17_000_000));
  await shows(firing("DiskFillsUp", 'severity="ticket"'));
});
