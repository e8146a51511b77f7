// The README's commands for a backend, in their printed order. Only the ports differ.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { promisify } from "node:util";
import { FLOTILLA, Process, path } from "../../../workers/test/lib/cluster.mjs";

const README = readFileSync(path("../README.md"), "utf8");
const BLOCKS = [...README.matchAll(/^```sh\n(.*?)^```/gms)].map(([, text]) => text);
/** One item for each terminal. */
const [NODES, CLIENT, CALLS] = BLOCKS.find((text) => text.includes("/v1/emit")).split("\n\n");
const [INIT] = /^flotilla init.*/m.exec(README);
const run = promisify(execFile);

const flagsOf = (command) => command.replace(/#.*/, "").trim().split(" ").slice(1);

test("the README's emit reaches its client, and its last command shows the metrics", async (t) => {
  const cwd = mkdtempSync(join(tmpdir(), "flotilla-readme-"));
  const processes = [];
  t.after(async () => {
    for (const running of processes.toReversed()) await running.stop("SIGTERM");
    rmSync(cwd, { recursive: true });
  });

  await run(FLOTILLA, flagsOf(INIT), { cwd });
  const ports = ["listen", "admin", "push"].map((port) => `--set=${port}.address=127.0.0.1:0`);
  const nodes = new Process(FLOTILLA, [...flagsOf(NODES), ...ports], {}, { cwd });
  processes.push(nodes);
  await nodes.until("ready nodes", () => nodes.output.includes("ready for development"));
  const { listen, admin, push } = JSON.parse(readFileSync(join(cwd, ".flotilla/addresses.json"), "utf8"));
  const local = (text) =>
    text.replaceAll("127.0.0.1:3001", listen).replaceAll("127.0.0.1:4001", admin).replaceAll("127.0.0.1:7001", push);

  const script = local(CLIENT.replace(/^npm install .*/, "").replace(/^node /m, "exec node "));
  const client = new Process("bash", ["-c", script], { NODE_PATH: path("../cluster-tests/js/node_modules") }, { cwd });
  processes.push(client);
  await client.until("a connected client", async () => {
    const response = await fetch(`http://${push}/v1/sockets`, { method: "POST", body: '{"to": {"everyone": true}}' });
    return (await response.json()).total === 1;
  });

  const { stdout } = await run("bash", ["-ec", local(CALLS)]);
  await client.until("the event", () => client.output === "paid\n");
  assert.match(stdout, /^flotilla_connections \d+$/m);
});
