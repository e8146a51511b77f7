// A cluster with the HTTP API, and jobs in Python that call it.

import { Process, path, startCluster, within } from "../lib/cluster.mjs";

export const PUSH_KEY = "key-of-the-python-tests";

export async function startPushCluster(t, count, settings) {
  const push = { "push.address": "127.0.0.1:0", "push.keys": `[{ key = "${PUSH_KEY}" }]` };
  const cluster = await startCluster(t, count, { ...push, ...settings });
  for (const node of cluster.nodes) node.pushUrl = `http://${node.addresses.push}`;
  return cluster;
}

/** Runs Python code to its end. Resolves to its exit code and its output. */
export async function runJob(t, code, env) {
  const job = new Process(path(".venv/bin/python"), ["-c", code], { PYTHONPATH: path("python"), ...env });
  t.after(() => job.stop("SIGKILL"));
  return [await within("the end of a job", job.ended, () => job.output), job.output];
}
