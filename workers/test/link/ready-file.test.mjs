// A worker shows its links: to a probe in FLOTILLA_READY_FILE, and to people in its log.

import assert from "node:assert/strict";
import { existsSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { path, startCluster } from "../lib/cluster.mjs";
import { reservedPort } from "../lib/ports.mjs";

const KINDS = {
  "Node.js": ["ready-file.js", "SIGUSR2", {}],
  flotilla_worker: ["ready_file.py", "SIGUSR1", { KIND: "Worker" }],
  AsyncServer: ["ready_file.py", "SIGUSR1", { KIND: "AsyncServer", LEVEL: "WARNING" }],
  Server: ["ready_file.py", "SIGUSR1", { KIND: "Server", LEVEL: "INFO" }],
};

for (const [name, [app, startSignal, env]] of Object.entries(KINDS)) {
  test(`${name} writes the file at its first link, also as a standby, and says when it is back`, async (t) => {
    const cluster = await startCluster(t, 1, {
      "gateway.address": `127.0.0.1:${await reservedPort(t)}`,
      "gateway.placement": "single",
      "raft.durability": "os",
    });
    const [node] = cluster.nodes;
    const file = join(cluster.directory, "ready");
    const load = async (variables) => {
      const worker = cluster.spawn(path(`test/apps/${app}`), [node], {
        ...env,
        FLOTILLA_READY_FILE: file,
        ...variables,
      });
      await worker.until("the package", () => worker.output.includes("loaded"));
      return worker;
    };

    const active = await load({ FLOTILLA_READY_FILE: join(cluster.directory, "missing/ready") });
    active.child.kill(startSignal);
    await active.until("the warning", () => /Set FLOTILLA_READY_FILE to .*missing/.test(active.output));
    await active.until("a link", () => /linked to the node/.test(active.output) || env.LEVEL === "WARNING");

    writeFileSync(file, "");
    const standby = await load();
    assert.ok(!existsSync(file), "the file of an earlier run is gone before the application starts");
    standby.child.kill(startSignal);
    await standby.until("the file", () => existsSync(file));
    await load();
    assert.equal(readFileSync(file, "utf8"), `${standby.pid}\n`, "a job leaves the file");

    await node.stop("SIGKILL");
    await standby.until("the warning", () => /no link to the node/i.test(standby.output));
    assert.ok(existsSync(file), "the file outlasts the link");

    // In a restarted container, the process id in the file can be in use again.
    const next = await load();
    next.child.kill(startSignal);
    await next.until("the warning", () => /no link to the node/i.test(next.output));
    assert.ok(!existsSync(file), "a worker without a link has no file");

    await cluster.resume(node);
    for (const worker of [standby, next]) {
      const lastReport = () => worker.output.match(/(no link|linked) to the node/gi).at(-1);
      await worker.until("the report of the link", () => lastReport() === "linked to the node");
    }
  });
}
