// The WebSocket client of the link, against the package `ws` and against raw bytes.

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:net";
import { test } from "node:test";
import { Receiver, Sender, WebSocketServer } from "ws";
import { FrameReader, FrameWriter, Opcode } from "../../node/lib/link/websocket-frames.js";
import { WebSocketClient } from "../../node/lib/link/websocket.js";
import { until } from "../lib/cluster.mjs";

/** Around each change of the header's size, of the mask's alignment, and of the writer's memory. */
const LENGTHS = [0, 1, 2, 3, 4, 5, 7, 8, 9, 125, 126, 127, 21_845, 21_846, 65_535, 65_536, 65_537, 300_000];

const frame = (opcode, payload, fin = true) => Buffer.concat(Sender.frame(Buffer.from(payload), { opcode, fin }));

/** Passes the bytes in parts of this size, through one buffer that is overwritten after each part. */
function readAll(bytes, size) {
  const read = [];
  const reader = new FrameReader({
    message: (data) => read.push(data),
    control: (opcode, payload) => read.push([opcode, payload]),
  });
  const buffer = Buffer.alloc(size + 16, 0xff);
  for (let start = 0; start < bytes.length; start += size) {
    reader.read(buffer, bytes.copy(buffer, 0, start, start + size));
    buffer.fill(0xff);
  }
  return read;
}

function dial(port) {
  const seen = { messages: [], isOpen: false, failure: undefined };
  const client = new WebSocketClient(
    new URL(`ws://127.0.0.1:${port}/v1/workers?a=b`),
    { authorization: "Bearer key" },
    {
      open: () => (seen.isOpen = true),
      message: (data) => seen.messages.push(data),
      ping() {},
      bytes() {},
      close: (failure) => (seen.failure = failure),
    },
  );
  return { client, seen, closed: () => until("the end of the connection", () => seen.failure) };
}

async function openPair(t, greet = () => {}) {
  const server = new WebSocketServer({ host: "127.0.0.1", port: 0 });
  t.after(() => server.close());
  await once(server, "listening");
  const dialled = dial(server.address().port);
  t.after(() => dialled.client.fail({ reason: "the test has ended" }));
  server.on("headers", (_headers, { socket }) => socket.cork());
  const [peer, request] = await once(server, "connection");
  greet(peer);
  request.socket.uncork();
  await until("an open client", () => dialled.seen.isOpen);
  return { ...dialled, peer, request };
}

test("the reader finds each message, wherever the reads end", () => {
  const messages = LENGTHS.flatMap((length) => ["a".repeat(length), randomBytes(length)]);
  const frames = messages.map((data) => frame(typeof data === "string" ? Opcode.TEXT : Opcode.BINARY, data));
  for (const size of [7, 1000, 65_536, 2_000_000]) assert.deepEqual(readAll(Buffer.concat(frames), size), messages);
  for (const [index, bytes] of frames.slice(0, -2).entries()) assert.deepEqual(readAll(bytes, 1), [messages[index]]);
});

test("the reader joins fragments that split a character, with a ping between them", () => {
  const text = Buffer.from("⛵ ahoy");
  const bytes = Buffer.concat([
    frame(Opcode.TEXT, text.subarray(0, 2), false),
    frame(Opcode.PING, "there?"),
    frame(Opcode.CONTINUATION, text.subarray(2), false),
    frame(Opcode.CONTINUATION, ""),
    frame(Opcode.TEXT, "next"),
  ]);
  for (let size = 1; size <= bytes.length; size++)
    assert.deepEqual(readAll(bytes, size), [[Opcode.PING, Buffer.from("there?")], "⛵ ahoy", "next"]);
});

for (const [name, bytes] of Object.entries({
  "a reserved bit": [0xc1, 0],
  "an unknown data opcode": [0x83, 0],
  "an unknown control opcode": [0x8b, 0],
  "a mask": [0x81, 0x80, 1, 2, 3, 4],
  "a fragment of a ping": [0x09, 0],
  "a long ping": [0x89, 126, 0, 126],
  "a continuation without a start": [0x80, 0],
  "a message within a message": [0x01, 0, 0x81, 0],
})) {
  test(`the reader refuses ${name}`, () => {
    assert.throws(() => readAll(Buffer.from(bytes), 16), /invalid WebSocket frame/);
  });
}

test("the writer's frames have changing masks, and another implementation reads them", () => {
  const messages = LENGTHS.flatMap((length) => ["a".repeat(length), "⛵".repeat(length), randomBytes(length)]);
  const writer = new FrameWriter();
  for (const mayReuse of [true, false]) {
    const read = [];
    const receiver = new Receiver({ isServer: true });
    receiver.on("message", (data, isBinary) => read.push(isBinary ? data : String(data)));
    for (const data of messages)
      receiver.write(Buffer.from(writer.write(typeof data === "string" ? Opcode.TEXT : Opcode.BINARY, data, mayReuse)));
    assert.deepEqual(read, messages);
  }
  const frames = Array.from({ length: 5000 }, () => writer.write(Opcode.TEXT, "", true).join());
  assert.ok(new Set(frames).size > 4990);
});

test("the writer joins the parts of a text, also at the limit of its memory", () => {
  const limit = Math.floor((4 * 1024 * 1024) / 3);
  const writer = new FrameWriter();
  for (const mayReuse of [true, false]) {
    for (const length of [0, 7, 30_000, limit - 2, limit - 1]) {
      const parts = ["⛵", "", "⛵".repeat(length), "⛵"];
      const read = [];
      const receiver = new Receiver({ isServer: true }).on("message", (data) => read.push(String(data)));
      receiver.write(Buffer.from(writer.write(Opcode.TEXT, parts, mayReuse)));
      assert.ok(read.length === 1 && read[0] === parts.join(""), `a part of ${length} characters`);
    }
  }
});

test("large frames share the writer's memory", () => {
  const writer = new FrameWriter();
  const memoryOf = (payload) => writer.write(Opcode.TEXT, payload, true).buffer;
  const parts = Array(100).fill("a".repeat(7000));
  assert.ok(memoryOf(parts) === memoryOf(parts.join("")));
});

test("messages that wait for a slow peer are not overwritten", async (t) => {
  const { client, peer } = await openPair(t);
  const received = [];
  peer.on("message", (data) => received.push(String(data)));
  const sent = [];
  const send = () => client.send(sent[sent.push(`${sent.length} `.repeat(2000)) - 1]);
  while (client.socket.writableLength === 0) send();
  for (let more = 0; more < 10; more++) send();
  await until("all messages", () => received.length === sent.length);
  assert.deepEqual(received, sent);
});

test("the client sends path and key, reads a message behind the response, and answers a ping", async (t) => {
  const { seen, peer, request } = await openPair(t, (peer) => peer.send("⛵"));
  assert.deepEqual([request.url, request.headers.authorization], ["/v1/workers?a=b", "Bearer key"]);
  peer.ping("there?");
  assert.equal(String((await once(peer, "pong"))[0]), "there?");
  assert.deepEqual(seen.messages, ["⛵"]);
});

test("the end has the peer's code and reason, or 1006 without a close frame", async (t) => {
  const [orderly, abrupt] = [await openPair(t), await openPair(t)];
  orderly.peer.close(4409, "another application");
  assert.deepEqual(await orderly.closed(), { status: 4409, reason: "another application" });
  abrupt.peer.terminate();
  assert.deepEqual(await abrupt.closed(), { status: 1006, reason: "the connection ended" });
});

test("a closing client writes what it has sent, and takes no further message", async (t) => {
  const { client, seen, peer, closed } = await openPair(t);
  const [message, close] = [once(peer, "message"), once(peer, "close")];
  peer.send("too late");
  client.send("last");
  client.close();
  assert.deepEqual([String((await message)[0]), (await close)[0], (await closed()).status], ["last", 1000, 1000]);
  assert.deepEqual(seen.messages, []);
});

test("an invalid frame ends the connection", async (t) => {
  const { request, closed } = await openPair(t);
  request.socket.write(Buffer.of(0x83, 0));
  assert.deepEqual(await closed(), { reason: "it sent an invalid WebSocket frame" });
});

for (const [name, response, failure] of [
  ["a refusal", "HTTP/1.1 401 Unauthorized\r\ncontent-length: 2\r\n\r\nno", { status: 401, reason: "HTTP 401" }],
  ["another protocol", "SSH-2.0\r\n", { reason: "its answer is not HTTP" }],
  ["endless headers", `HTTP/1.1 101 \r\n${"a: b\r\n".repeat(3000)}`, { reason: "its answer is not HTTP" }],
  [
    "an upgrade for another request",
    "HTTP/1.1 101 Switching Protocols\r\nSec-WebSocket-Accept: AAAA\r\n\r\n",
    { reason: "its answer has a wrong Sec-WebSocket-Accept" },
  ],
]) {
  test(`the client does not open after ${name}`, async (t) => {
    const server = createServer((socket) => socket.on("error", () => {}).once("data", () => socket.write(response)));
    t.after(() => server.close());
    await once(server.listen(0, "127.0.0.1"), "listening");
    const { seen, closed } = dial(server.address().port);
    assert.deepEqual([await closed(), seen.isOpen], [failure, false]);
  });
}

test("a key cannot add headers to the request", () => {
  const open = () => new WebSocketClient(new URL("ws://127.0.0.1:1"), { authorization: "a\r\nb: c" }, {});
  assert.throws(open, { code: "ERR_INVALID_CHAR" });
});
