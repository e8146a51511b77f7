// The setting `compatibility` selects the behaviours of workers. The node is scripted.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { test } from "node:test";
import { setTimeout as delay } from "node:timers/promises";
import { Server } from "@flotilla/socket.io";
import { selectBehaviours } from "../node/lib/compatibility.js";
import { Cluster, path, until, within } from "./lib/cluster.mjs";
import { scriptedNode } from "./lib/scripted.mjs";

const CONNECTION = { id: "c", url: "/", headers: {}, address: "127.0.0.1", secure: false, remote: false, protocol: 4 };
const connect = (number, auth = {}) => ["connect", number, number, `s${number}`, "/", 0, auth, CONNECTION, [], {}, {}];
const ENDED_LEASE = ["lease", 0, null, null];
/** The time for which the node stays silent after the lease has ended. */
const SILENCE_MS = 200;

async function spawn(t, app, env) {
  const [cluster, node] = [new Cluster(), await scriptedNode(t)];
  t.after(() => cluster.stop());
  return [node, cluster.spawn(path(`test/apps/${app}`), [node], env)];
}

/** After "close", the client retries. */
async function outcome({ frames }) {
  const [kind] = await until("a verdict", () => frames.find(([kind]) => kind === "close" || kind === "refuse"));
  return kind;
}

for (const PACKAGE of ["flotilla_worker", "flotilla_socketio"]) {
  for (const [compatibility, own, isOld] of [
    ["0.1.2", "", true],
    [null, "0.1.1", true],
    ["0.1.2", "0.1.10", false],
  ]) {
    test(`${PACKAGE} with "${own}" at a node with ${compatibility} acts ${isOld ? "like" : "unlike"} 0.1.2`, async (t) => {
      const [node, worker] = await spawn(t, "compatibility.py", { PACKAGE, FLOTILLA_COMPATIBILITY: own });
      const link = await node.link({ compatibility, placement: "query" }, ...(isOld ? [ENDED_LEASE] : []), connect(1));
      await link.take("accept");
      await delay(SILENCE_MS);
      link.send(["connected", 1], ["event", 1, ["echo", 7], 0, 1]);
      assert.deepEqual((await link.take("ack"))[2], [PACKAGE === "flotilla_socketio" && !isOld ? "7" : 7]);
      link.send(connect(2, { fails: true }));
      assert.equal(await outcome(link), isOld ? "refuse" : "close");
      await worker.stop("SIGTERM");
      assert.deepEqual(worker.output.match(/^disconnect .*/gm), isOld ? null : ["disconnect handover"]);
    });
  }
}

test("like 0.1.2, a Node.js worker outlasts its lease, and an error of io.engine.use refuses the client", async (t) => {
  const node = await scriptedNode(t);
  const io = new Server({ flotilla: { url: node.workersUrl } });
  t.after(() => io.close());
  io.engine.use((_request, _response, next) => next(new Error("no login")));
  const [link] = await Promise.all([
    node.link({ compatibility: "0.1.2", placement: "query" }, ENDED_LEASE),
    io.start(),
  ]);
  await delay(SILENCE_MS);
  link.send(connect(1));
  assert.equal(await outcome(link), "refuse");
});

test("a Node.js behaviour applies from its version on, and none after 0.1.4 applies without the setting", () => {
  const select = (compatibility) => selectBehaviours({ compatibility });
  assert.deepEqual(select(null), select("0.1.4"));
  assert.deepEqual([...select("0.1.1")], []);
  assert.deepEqual([...select("0.1.2")], ["one_server"]);
  assert.ok(!select("0.1.4").has("awaited_rooms"));
  for (const version of ["0.1.5", "0.1.10", "0.2.0", "1.0.0"]) assert.ok(select(version).has("awaited_rooms"), version);
});

for (const [compatibility, status] of [
  ["0.1.3", 503],
  [null, 201],
]) {
  test(`with ${compatibility}, a Node.js standby that cannot reach the active worker responds with ${status}`, async (t) => {
    const node = await scriptedNode(t);
    const http = createServer((_request, response) => response.writeHead(201).end()).listen(0, "127.0.0.1");
    const io = new Server(http, { flotilla: { url: node.workersUrl } });
    t.after(() => io.close());
    await once(http, "listening");
    const link = await node.link({ compatibility, placement: "single" });
    await io.start();
    const response = fetch(`http://127.0.0.1:${http.address().port}/games`, { method: "POST" });
    const ask = (await link.take("server_emit"))[3];
    link.send(["answer", ask, [{ url: null, machine: "another" }], 0]);
    assert.equal((await within("a response", response)).status, status);
  });
}

for (const app of ["counter.js", "counter.py"]) {
  test(`${app} does not start with a compatibility that is no version`, async (t) => {
    const [, worker] = await spawn(t, app, { FLOTILLA_COMPATIBILITY: "old" });
    assert.equal(await within("the end", worker.ended), 1);
    assert.match(worker.output, /Set it to a version such as 0.1.2/);
  });
}
