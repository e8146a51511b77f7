// `make bench-push`: the CPU time of one server for a confirmed publish, beside nchan, and for a connect with a token.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { promisify } from "node:util";
import WebSocket from "ws";
import { Cluster, Process } from "../../../workers/test/lib/cluster.mjs";
import { threadsCpuMs } from "../../../workers/test/lib/usage.mjs";
import { until } from "../lib/until.mjs";
import { KEY, SETTINGS, tokenFor } from "./push.mjs";

const [ROUNDS, SECONDS, CALLERS, CONNECTS] = [3, 3, 64, 3000];
const DATA = { text: "x".repeat(89) };
const EMIT = { to: { rooms: ["news"] }, event: "news", args: [DATA] };

/** The CPU time of all threads of a process, in µs. */
const cpu = (running) => 1000 * threadsCpuMs(running);

/** Opens a WebSocket, and connects it to `/`. */
function connect(node, auth) {
  const stream = new WebSocket(`ws://${node.addresses.listen}/socket.io/?EIO=4&transport=websocket`);
  return new Promise((resolve, reject) => {
    stream.on("error", reject).on("message", (data) => {
      const text = data.toString("latin1", 0, 2);
      if (text === "0{") stream.send(`40${JSON.stringify(auth)}`);
      else if (text === "2") stream.send("3");
      else if (text === "40") resolve(stream);
      else if (text === "44") reject(new Error(`${data}`));
    });
  });
}

/** Lets wrk post `body`, which makes `messages` messages for `subscriber`. */
async function publish(server, subscriber, url, body, messages = 1, lua = "") {
  const script = join(cluster.directory, "post.lua");
  const head = `wrk.method = "POST"; wrk.headers["Authorization"] = "Bearer ${KEY}"`;
  writeFileSync(script, `${head}; wrk.body = '${JSON.stringify(body)}'; ${lua}`);
  let received = 0;
  subscriber.on("message", count);
  function count() {
    received += 1;
  }
  const before = cpu(server);
  const { stdout } = await promisify(execFile)("wrk", ["-t1", `-c${CALLERS}`, `-d${SECONDS}s`, "-s", script, url]);
  assert.doesNotMatch(stdout, /Non-2xx|Socket errors/);
  const confirmed = messages * Number(/(\d+) requests in/.exec(stdout)[1]);
  await until("all confirmed messages", () => received >= confirmed, () => ({ url, received, confirmed }));
  subscriber.off("message", count);
  return (cpu(server) - before) / confirmed;
}

async function connects(node, auths) {
  const [before, left] = [cpu(node), [...auths]];
  async function connector() {
    while (left.length > 0) {
      const stream = await connect(node, left.pop());
      stream.close();
      await once(stream, "close");
    }
  }
  await Promise.all(Array.from({ length: CALLERS }, connector));
  return (cpu(node) - before) / auths.length;
}

async function startNchan(directory, address) {
  const paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map((name) => `${name}_temp_path ${directory};`);
  writeFileSync(
    join(directory, "nginx.conf"),
    `load_module /usr/lib/nginx/modules/ngx_nchan_module.so; daemon off; master_process off; pid ${directory}/pid; events {}
     http { access_log off; keepalive_requests 1000000000; ${paths.join(" ")}
       server { listen ${address}; nchan_message_buffer_length 0; nchan_channel_id news;
         location /publish { nchan_publisher; } location /subscribe { nchan_subscriber; } } }`,
  );
  const server = new Process("/usr/sbin/nginx", ["-e", "stderr", "-p", directory, "-c", "nginx.conf"]);
  await server.until("nchan", () => fetch(`http://${address}`).catch(() => false));
  return Object.assign(server, { address });
}

const [cluster, plain] = [new Cluster(), new Cluster()];
const nchan = await startNchan(cluster.directory, await cluster.reserve());
try {
  const common = { "raft.durability": "os", "node.threads": 1, "outbox.max_packets": 10_000_000, "outbox.max_bytes": 2 ** 30 };
  const [node] = (await cluster.start(1, { ...SETTINGS, ...common })).nodes;
  const [open] = (await plain.start(1, { apps: "relay", ...common })).nodes;
  const ours = await connect(node, { token: await tokenFor(node, { sub: "0", rooms: ["news"] }) });
  const theirs = new WebSocket(`ws://${nchan.address}/subscribe`);
  await once(theirs, "open");
  const auths = [];
  for (let sub = 1; sub <= CONNECTS; sub++) auths.push({ token: await tokenFor(node, { sub }) });
  const url = `http://${node.addresses.push}/v1`;
  const withKeys = `n = 0; request = function() n = n + 1; wrk.headers["Idempotency-Key"] = os.time() .. "-" .. n; return wrk.format() end`;
  const loads = {
    "nchan: publish": () => publish(nchan, theirs, `http://${nchan.address}/publish`, DATA),
    emit: () => publish(node, ours, `${url}/emit`, EMIT),
    "emit in a batch of 100": () => publish(node, ours, `${url}/batch`, { calls: Array(100).fill({ emit: EMIT }) }, 100),
    "connect without a token": () => connects(open, auths.map(() => ({}))),
    "connect with a token": () => connects(node, auths),
  };
  const results = Object.fromEntries(Object.keys(loads).map((name) => [name, []]));
  for (let round = 0; round < ROUNDS; round++) {
    for (const [name, load] of Object.entries(loads)) results[name].push(await load());
  }
  // Once, because the cluster keeps only 300,000 keys.
  results["emit with an idempotency key"] = [await publish(node, ours, `${url}/emit`, EMIT, 1, withKeys)];
  for (const [name, all] of Object.entries(results)) {
    const sorted = all.toSorted((a, b) => a - b).map((micros) => micros.toFixed(1));
    console.log(`${name.padEnd(30)} ${sorted[sorted.length >> 1].padStart(6)} µs   (${sorted[0]} to ${sorted.at(-1)})`);
  }
  for (const subscriber of [ours, theirs]) subscriber.terminate();
} finally {
  await Promise.all([nchan.stop("SIGKILL"), cluster.stop(), plain.stop()]);
}
