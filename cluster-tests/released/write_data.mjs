// Lets the program of a release write `data` and `state.json` into the release's folder: node write_data.mjs COMMIT

import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { fileURLToPath } from "node:url";
import { until } from "../js/lib/until.mjs";

const { io } = createRequire(new URL("../js/", import.meta.url))("socket.io-client");
const path = (/** @type {string} */ relative) => fileURLToPath(new URL(relative, import.meta.url));
const commit = process.argv[2];
const program = execFileSync(path("binary.sh"), [commit], { encoding: "utf8" }).trim();
const data = path(`${commit}/data`);
rmSync(data, { recursive: true, force: true });

const settings = ["apps=relay", "raft.snapshot_interval=100", "namespaces./recoverable.recovery.max_age=2m"];
const HAS_PUSH = execFileSync(program, ["--help"], { encoding: "utf8" }).includes("\n  push ");
if (HAS_PUSH) settings.push("push.address=127.0.0.1:0");
const addresses = ["--listen", "--admin", "--cluster-address"].flatMap((flag) => [flag, "127.0.0.1:0"]);
const node = spawn(program, ["--data-dir", data, ...addresses, ...settings.flatMap((setting) => ["--set", setting])]);
await until("the addresses", () => existsSync(`${data}/addresses.json`));
const { listen, admin, push } = JSON.parse(readFileSync(`${data}/addresses.json`, "utf8"));
const metrics = async () => (await fetch(`http://${admin}/metrics`)).text();
const metric = (/** @type {string} */ text, /** @type {string} */ name) => text.match(`\n${name} (\\d+)`)?.[1];
await until("the highest feature level", async () => {
  const text = await metrics();
  return metric(text, "flotilla_feature_level") === metric(text, "flotilla_known_feature_level");
});

const clients = ["ann", "bob", "cat", "dan"].map((name) => ({
  name,
  socket: io(`http://${listen}/recoverable`, { forceNew: true, reconnection: false }),
}));
for (const { name, socket } of clients) {
  await socket.emitWithAck("login", name);
  await socket.emitWithAck("join", "harbour");
  await socket.emitWithAck("join", `cabin of ${name} \u{1f6a2}`);
}
const [{ socket: ann }, { socket: bob }, { socket: cat }, { socket: dan }] = clients;
// Cat is away, and Dan has left a room that is named after his socket.
cat.io.engine.close();
await bob.emitWithAck("join", dan.id);
dan.disconnect();
// So many rooms that the cluster forgets the first ones.
for (let number = 0; number < 70; number++) {
  await bob.emitWithAck("join", `room ${number}`);
  await bob.emitWithAck("leave", `room ${number}`);
}
for (let number = 0; number < 30; number++) {
  await ann.emitWithAck("room", "harbour", { number, bytes: Buffer.from([number]) });
  await ann.emitWithAck("tell", { username: "cat" }, number);
  await bob.emitWithAck("increment", "count");
  if (!HAS_PUSH) continue;
  const to = { namespace: "/recoverable", rooms: [ann.id] };
  const call = { method: "POST", headers: { "idempotency-key": `key ${number}` }, body: JSON.stringify({ to, set: { number } }) };
  const answer = await fetch(`http://${push}/v1/set_session`, call);
  if (!answer.ok) throw new Error(await answer.text());
}
node.kill("SIGKILL");
await once(node, "close");
writeFileSync(path(`${commit}/state.json`), execFileSync(program, ["inspect", "--data-dir", data]));
for (const file of ["addresses.json", "log/lock"]) rmSync(`${data}/${file}`, { force: true });
