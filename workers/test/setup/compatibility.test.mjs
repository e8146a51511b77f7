// Workers and emitters refuse an older `FLOTILLA_COMPATIBILITY`, and workers warn of a node with an older behaviour.

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { Cluster, Process, path, startCluster, within } from "../lib/cluster.mjs";
import { NEWEST_RELEASE, releasedProgram } from "../lib/releases.mjs";
import { scriptedNode } from "../lib/scripted.mjs";

const WORKERS = {
  "Node.js": ["counter.js"],
  flotilla_worker: ["compatibility.py", "flotilla_worker"],
  flotilla_socketio: ["compatibility.py", "flotilla_socketio"],
};
const EMITTERS = {
  "Node.js": [process.execPath, ["-e", 'new (require("@flotilla/socket.io/emitter").Emitter)()']],
  Python: [path(".venv/bin/python"), ["-c", "from flotilla_worker import Emitter; Emitter()"]],
};
const REFUSAL =
  "compatibility 0.1.8 is not supported: this version always behaves like 0.1.9. " +
  'Set "0.1.9" on Flotilla 0.1.11 first, and follow the upgrade steps of 0.2.0 in CHANGELOG.md';

function spawn(cluster, node, name, FLOTILLA_COMPATIBILITY) {
  const [app, PACKAGE] = WORKERS[name];
  return cluster.spawn(path(`test/apps/${app}`), [node], { PACKAGE, FLOTILLA_COMPATIBILITY });
}

async function atScriptedNode(t, name, variable) {
  const cluster = new Cluster();
  t.after(() => cluster.stop());
  const node = await scriptedNode(t);
  return { node, worker: spawn(cluster, node, name, variable) };
}

/** Resolves to the whole output of a worker that has linked to the node. */
async function outputAt(cluster, node, name, variable) {
  const worker = spawn(cluster, node, name, variable);
  const line = `linked to the node n1 at ${node.addresses.gateway}\n`;
  await worker.until("the first link", () => worker.output.includes(line));
  await worker.stop("SIGTERM");
  return worker.output;
}

describe("a worker", { concurrency: 2 }, () => {
  for (const name of Object.keys(WORKERS)) {
    test(`of ${name} does not start with an older variable, or with one that is no version`, async (t) => {
      for (const [variable, error] of [
        ["0.1.8", REFUSAL],
        ["old", "Remove it"],
      ]) {
        const { worker } = await atScriptedNode(t, name, variable);
        assert.equal(await within("the end", worker.ended), 1);
        assert.ok(worker.output.includes(error), worker.output);
      }
    });

    test(`of ${name} warns only once of older nodes`, async (t) => {
      const { node, worker } = await atScriptedNode(t, name);
      for (const compatibility of ["0.1.8", null]) {
        const link = await node.link({ compatibility });
        await link.take("done");
        link.ws.close();
      }
      await worker.stop("SIGKILL");
      assert.deepEqual(worker.output.match(/scripted behaves like [\d.]+\d/g), ["scripted behaves like 0.1.8"]);
    });
  }
});

test("workers link without a word on the compatibility if their variable is empty, 0.1.9 or newer", async (t) => {
  const cluster = await startCluster(t, 1);
  for (const name of Object.keys(WORKERS)) {
    for (const variable of ["", "0.1.9", "0.1.10"])
      assert.doesNotMatch(await outputAt(cluster, cluster.nodes[0], name, variable), /compatibility|behaves like/i);
  }
});

test("workers warn of a node of the last release without the setting", async (t) => {
  const program = releasedProgram(t, NEWEST_RELEASE);
  if (!program) return;
  const cluster = new Cluster([program]);
  t.after(() => cluster.stop());
  await cluster.start(1, { compatibility: undefined });
  for (const name of Object.keys(WORKERS))
    assert.match(await outputAt(cluster, cluster.nodes[0], name), /node n1 behaves like 0\.1\.4.*"0\.1\.9"/);
});

for (const [name, [command, args]] of Object.entries(EMITTERS)) {
  test(`an emitter of ${name} refuses only an older variable`, async () => {
    const env = { FLOTILLA_PUSH_URL: "http://127.0.0.1:1", PYTHONPATH: path("python") };
    for (const [FLOTILLA_COMPATIBILITY, code] of Object.entries({ "0.1.8": 1, "0.1.9": 0, "": 0 })) {
      const job = new Process(command, args, { ...env, FLOTILLA_COMPATIBILITY }, { cwd: path("test") });
      assert.equal(await within("the end", job.ended), code, job.output);
      assert.equal(job.output.includes(REFUSAL), code === 1, job.output);
    }
  });
}
