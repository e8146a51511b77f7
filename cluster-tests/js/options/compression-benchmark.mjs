// `make bench-compression`: CPU time, bytes on the wire and memory with and without `permessage-deflate`, for one node
// and for the official server.

import { once } from "node:events";
import { createServer, request } from "node:http";
import { fileURLToPath } from "node:url";
import { Server } from "socket.io";
import { Cluster, Process } from "../../../workers/test/lib/cluster.mjs";
import { anonymousKiB, threadsCpuMs } from "../../../workers/test/lib/usage.mjs";
import { within } from "../lib/until.mjs";

const [WARM_CLIENTS, CLIENTS, ECHO_CLIENTS, ROUNDS, ROUND_MS] = [200, 1200, 50, 3, 1500];

/** 2 kB of JSON, as in a list of orders. */
function orders(first) {
  const order = (n) => ({
    id: Math.imul(n + 1, 2654435761) >>> 0,
    customer: `customer-${(n * 7919) % 1000}`,
    status: ["open", "paid", "shipped"][n % 3],
    total: ((n * 104729) % 50_000) / 100,
    at: 1_790_000_000_000 + n * 86_413,
  });
  return JSON.stringify(Array.from({ length: 20 }, (_, n) => order(first + n)));
}

/** Each message differs, because the official server refers to earlier ones. */
let sent = 0;
const nextData = () => orders(20 * sent++);

/** The official server, with the two events of the application `relay` that are measured. */
async function serveOfficial(perMessageDeflate) {
  const http = createServer();
  const io = new Server(http, { perMessageDeflate: perMessageDeflate && { threshold: 1024 } });
  io.on("connection", (socket) => {
    socket.on("bcast", (data) => io.emit("msg", data));
    socket.on("echo", (data, ack) => ack(data));
  });
  await once(http.listen(0, "127.0.0.1"), "listening");
  console.log(`http://127.0.0.1:${http.address().port}`);
}

/** Counts messages without inflating them, and sends uncompressed ones. So the load is the same for all servers. */
class Client {
  #unread = Buffer.alloc(0);
  #resolve;

  static async connect(url) {
    const headers = {
      connection: "upgrade",
      upgrade: "websocket",
      "sec-websocket-version": 13,
      "sec-websocket-key": "AAAAAAAAAAAAAAAAAAAAAA==",
      "sec-websocket-extensions": "permessage-deflate; client_max_window_bits",
    };
    const upgrade = request(`${url}/socket.io/?EIO=4&transport=websocket`, { headers, agent: false }).end();
    const [, stream, head] = await once(upgrade, "upgrade");
    const client = Object.assign(new Client(), { stream });
    const opened = client.next();
    client.#read(head);
    stream.on("data", (bytes) => client.#read(bytes));
    await opened;
    client.send("40");
    await client.next();
    return client;
  }

  #read(bytes) {
    let unread = this.#unread.length > 0 ? Buffer.concat([this.#unread, bytes]) : bytes;
    while (unread.length >= (unread[1] === 126 ? 4 : 2)) {
      const end = unread[1] === 126 ? 4 + unread.readUInt16BE(2) : 2 + unread[1];
      if (unread.length < end) break;
      if (end === 3 && unread[2] === "2".charCodeAt(0)) this.send("3");
      else this.#resolve(end);
      unread = unread.subarray(end);
    }
    this.#unread = unread;
  }

  /** Resolves to the length of the next message on the wire. */
  next() {
    return new Promise((resolve) => (this.#resolve = resolve));
  }

  send(text) {
    const length = text.length < 126 ? [0x80 | text.length] : [0xfe, text.length >> 8, text.length & 0xff];
    this.stream.write(Buffer.concat([Buffer.from([0x81, ...length, 0, 0, 0, 0]), Buffer.from(text)]));
  }
}

/** The CPU time of all threads of a process, in µs. */
const cpu = (running) => 1000 * threadsCpuMs(running);

/** Resolves to the length of each delivery. */
function broadcast(clients) {
  clients[0].send(`42["bcast",${nextData()}]`);
  return within("a broadcast", Promise.all(clients.map((client) => client.next())));
}

function echo(clients) {
  const packet = `421["echo",${nextData()}]`;
  for (const client of clients) client.send(packet);
  return within("the acks", Promise.all(clients.map((client) => client.next())));
}

/** The median of the rounds, in µs for each delivery. */
async function cpuForEach(server, deliver) {
  const rounds = [];
  while (rounds.length < ROUNDS) {
    const [before, end] = [cpu(server), performance.now() + ROUND_MS];
    let deliveries = 0;
    while (performance.now() < end) deliveries += (await deliver()).length;
    rounds.push((cpu(server) - before) / deliveries);
  }
  return rounds.sort((a, b) => a - b)[ROUNDS >> 1];
}

/** Memory is measured after a broadcast, because a compressor may be created for the first message. */
async function measure(name, server, url) {
  const clients = [];
  sent = 0;
  async function grow(count) {
    while (clients.length < count) {
      const added = Array.from({ length: 10 }, () => Client.connect(url));
      clients.push(...(await within("new clients", Promise.all(added))));
    }
    await broadcast(clients);
    return anonymousKiB(server);
  }
  const warm = await grow(WARM_CLIENTS);
  const memory = ((await grow(CLIENTS)) - warm) / (CLIENTS - WARM_CLIENTS);
  const toAll = await cpuForEach(server, () => broadcast(clients));
  const [bytes] = await broadcast(clients);
  const toOne = await cpuForEach(server, () => echo(clients.slice(0, ECHO_CLIENTS)));
  console.log(`| ${name} | ${toAll.toFixed(1)} | ${toOne.toFixed(0)} | ${bytes} | ${memory.toFixed(1)} |`);
  for (const { stream } of clients) stream.destroy();
}

async function compare() {
  console.log(
    `| Server | Broadcast to ${CLIENTS}, µs a delivery | Echo, µs | Bytes a message | KiB an idle connection |`,
  );
  console.log("| --- | --- | --- | --- | --- |");
  for (const isOn of [false, true]) {
    const mode = isOn ? "compressed" : "plain";
    const cluster = new Cluster();
    const official = new Process(process.execPath, [fileURLToPath(import.meta.url), mode]);
    try {
      await cluster.start(1, { apps: "relay", "engine.websocket_compression": isOn });
      await measure(`Flotilla, ${mode}`, cluster.nodes[0], cluster.nodes[0].url);
      const [url] = await official.until("its address", () => /http:\S+/.exec(official.output));
      await measure(`Socket.IO, ${mode}`, official, url);
    } finally {
      await Promise.all([cluster.stop(), official.stop("SIGKILL")]);
    }
  }
}

await (process.argv[2] ? serveOfficial(process.argv[2] === "compressed") : compare());
