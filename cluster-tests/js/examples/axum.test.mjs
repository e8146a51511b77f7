// The shop of docs/rust/axum.md, behind the HAProxy of `flotilla init`, through a rolling restart and a kill.

import assert from "node:assert/strict";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { test } from "node:test";
import { io } from "socket.io-client";
import { argumentsOf, FLOTILLA, PATIENT, Process, until } from "../../../workers/test/lib/cluster.mjs";
import { portReserver } from "../../../workers/test/lib/ports.mjs";
import { HAPROXY, haproxyConfig } from "../../../workers/test/lib/manual-configs.mjs";

const SHOP = join(dirname(FLOTILLA), "examples/axum");
// Longer than the rest of a drain, so that a node which did not wait would lose rows.
const LATENCY_MS = 2500;
const USERS = ["ann", "bob", "cem", "dea", "eli", "fay"];

const SETTINGS = {
  ...PATIENT,
  drain_delay: "5s",
  drain_timeout: "60s",
  "raft.durability": "os",
  "cluster.bootstrap_expect": 3,
  "session.secrets": "a-secret-of-the-test-with-enough-characters",
  "recovery.skip_middlewares": false,
  "log.format": "json",
};

const respondsOk = (url) =>
  fetch(url).then(
    async (response) => (await response.text(), response.ok),
    () => false,
  );

async function startShop(t) {
  const directory = mkdtempSync(join(tmpdir(), "flotilla-shop-"));
  const database = join(directory, "shop.txt");
  const processes = [];
  t.after(async () => {
    await Promise.all(processes.map((it) => it.stop("SIGKILL")));
    rmSync(directory, { recursive: true });
  });
  const reserve = await portReserver(t);
  const address = async () => `127.0.0.1:${await reserve()}`;
  const nodes = [];
  for (const id of ["n1", "n2", "n3"]) {
    nodes.push({ id, addresses: { listen: await address(), admin: await address(), cluster: await address() } });
  }

  function start(node) {
    const settings = {
      ...SETTINGS,
      ...Object.fromEntries(Object.entries(node.addresses).map(([name, value]) => [`${name}.address`, value])),
      "node.name": node.id,
      data_dir: join(directory, node.id),
      "cluster.seeds": nodes.map((it) => it.addresses.cluster).join(),
    };
    const flags = ["--database", database, "--latency-ms", String(LATENCY_MS)];
    node.process = new Process(SHOP, [...argumentsOf(settings), ...flags]);
    processes.push(node.process);
    return node.process.until("a ready node", () => respondsOk(`http://${node.addresses.admin}/readyz`));
  }
  await Promise.all(nodes.map(start));

  const front = await address();
  writeFileSync(join(directory, "haproxy.cfg"), haproxyConfig("rust", nodes, front));
  const haproxy = new Process(HAPROXY, ["-db", "-n", "400", "-f", join(directory, "haproxy.cfg")]);
  processes.push(haproxy);
  await haproxy.until("a listening HAProxy", () => respondsOk(`http://${front}`));
  writeFileSync(database, "");
  return { nodes, start, url: `http://${front}`, rows: () => readFileSync(database, "utf8").split("\n").slice(0, -1) };
}

/** The rows that a node has begun to insert. */
const begunRows = ({ output }) =>
  [...output.matchAll(/^.*"message":"inserting".*\n/gm)].map(([line]) => JSON.parse(line).row);

async function logIn(t, url, name) {
  const response = await fetch(`${url}/login/${name}`, { method: "POST" });
  assert.equal(response.status, 200);
  const headers = { cookie: response.headers.get("set-cookie").split(";")[0] };
  const socket = io(url, { forceNew: true, extraHeaders: headers, reconnectionDelay: 200 });
  t.after(() => socket.close());
  const user = { name, socket, heard: [], requests: [], count: 0 };
  socket.on("ordered", (item) => user.heard.push(item));
  user.post = () => {
    const item = `${name}-route-${(user.count += 1)}`;
    const status = fetch(`${url}/orders/${item}`, { method: "POST", headers }).then(
      (it) => it.status,
      (error) => String(error.cause),
    );
    user.requests.push({ item, row: `"${name}" orders "${item}"`, status });
  };
  await until("a connected client", () => socket.connected);
  // The official client recovers only after its first event.
  user.post();
  await until("the first event", () => user.heard.length > 0);
  return user;
}

/** Each user keeps ordering by route and by socket, while `fault` runs. */
async function underLoad(users, fault) {
  const timer = setInterval(() => {
    for (const user of users) {
      user.post();
      user.socket.emit("order", `${user.name}-socket-${user.count}`);
    }
  }, 500);
  await fault().finally(() => clearInterval(timer));
  await until("connected clients", () => users.every(({ socket }) => socket.connected));
  const requests = users.flatMap((user) => user.requests.splice(0).map((request) => ({ ...request, user })));
  return Promise.all(requests.map(async (request) => ({ ...request, status: await request.status })));
}

const countOf = (list, item) => list.filter((it) => it === item).length;

test("the shop", async (t) => {
  const { nodes, start, url, rows } = await startShop(t);
  const users = await Promise.all(USERS.map((name) => logIn(t, url, name)));

  function untilWorking(node) {
    const before = begunRows(node.process).length;
    return node.process.until("an order", () => begunRows(node.process).length > before);
  }

  await t.test("runs each request once in a rolling restart, and finishes each save", async () => {
    const begun = [];
    const requests = await underLoad(users, async () => {
      for (const node of nodes) {
        await untilWorking(node);
        assert.equal(await node.process.stop("SIGTERM"), 0, node.process.output);
        assert.doesNotMatch(node.process.output, /drain cancels|cut off|were not told|handler failed/);
        begun.push(...begunRows(node.process));
        await start(node);
        await untilWorking(node);
      }
    });
    const stored = rows();
    for (const kind of ["-route-", "-socket-", "has left"])
      assert.ok(
        begun.some((row) => row.includes(kind)),
        kind,
      );
    for (const row of begun) assert.ok(countOf(stored, row) >= countOf(begun, row), `${row} was not saved`);
    for (const { status, row, item, user } of requests) {
      assert.deepEqual([status, countOf(stored, row)], [201, 1], row);
      await until(`the event of ${item}`, () => user.heard.includes(item));
    }
  });

  await t.test("runs no request twice after a kill, and serves all users again", async () => {
    const [victim, survivor] = nodes;
    const killed = victim.process;
    const requests = await underLoad(users, async () => {
      await untilWorking(victim);
      await victim.process.stop("SIGKILL");
      await untilWorking(survivor);
      await start(victim);
      await untilWorking(victim);
    });
    const stored = rows();
    const runs = [killed, ...nodes.map((node) => node.process)].flatMap(begunRows);
    for (const { status, row } of requests) {
      if (status === 201) assert.equal(countOf(stored, row), 1, row);
      assert.ok(countOf(runs, row) <= 1, `${row} was repeated`);
    }
    for (const { socket } of users) assert.equal(await socket.emitWithAck("order", `last-${socket.id}`), "saved");
  });

  await t.test("has stored no order twice, and has announced none twice", () => {
    const orders = rows().filter((row) => row.includes("orders"));
    assert.equal(new Set(orders).size, orders.length);
    for (const { heard } of users) assert.equal(new Set(heard).size, heard.length);
  });
});
