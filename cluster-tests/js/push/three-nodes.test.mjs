// The quick start of docs/reference/http-api.md on three nodes, with a client in Node.js. Only the ports differ.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { promisify } from "node:util";
import { FLOTILLA, Process, path } from "../../../workers/test/lib/cluster.mjs";

const GUIDE = readFileSync(path("../docs/reference/http-api.md"), "utf8");
const [START, GET_TOKEN, EMIT] = [...GUIDE.matchAll(/^```sh\n(.*?)^```/gms)].map(([, text]) => text);
const [INIT, DEV] = START.split("\n");
const CLIENT = `${/^TOKEN=.*/m.exec(GET_TOKEN)[0]}
exec node -e "require('socket.io-client')('http://127.0.0.1:3001', {auth: {token: '$TOKEN'}}).onAny(console.log)"`;
const run = promisify(execFile);

const flagsOf = (command) => command.replace(/#.*/, "").trim().split(" ").slice(1);

test("the guide's emit reaches its client on three nodes, and the admin port shows the metrics", async (t) => {
  const cwd = mkdtempSync(join(tmpdir(), "flotilla-three-nodes-"));
  const processes = [];
  t.after(async () => {
    for (const running of processes.toReversed()) await running.stop("SIGTERM");
    rmSync(cwd, { recursive: true });
  });

  await run(FLOTILLA, flagsOf(INIT), { cwd });
  const ports = ["listen", "admin", "push"].map((port) => `--set=${port}.address=127.0.0.1:0`);
  const nodes = new Process(FLOTILLA, [...flagsOf(DEV), "--nodes=3", ...ports], {}, { cwd });
  processes.push(nodes);
  await nodes.until("ready nodes", () => nodes.output.includes("ready for development"));
  const { listen, admin, push } = JSON.parse(readFileSync(join(cwd, ".flotilla/addresses.json"), "utf8"));
  const local = (text) =>
    text.replaceAll("127.0.0.1:3001", listen).replaceAll("127.0.0.1:4001", admin).replaceAll("127.0.0.1:7001", push);

  const script = local(CLIENT);
  const client = new Process("bash", ["-c", script], { NODE_PATH: path("../cluster-tests/js/node_modules") }, { cwd });
  processes.push(client);
  await client.until("a connected client", async () => {
    const response = await fetch(`http://${push}/v1/sockets`, { method: "POST", body: '{"to": {"everyone": true}}' });
    return (await response.json()).total === 1;
  });

  const { stdout } = await run("bash", ["-ec", local(`${EMIT}curl 127.0.0.1:4001/metrics`)]);
  await client.until("the event", () => /^paid \{ order: 81 \}.*\n$/.test(client.output));
  assert.match(stdout, /^flotilla_connections \d+$/m);
});
