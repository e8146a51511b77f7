// Adds sockets to the snapshot of a stopped node. The field numbers are those of `state.proto`.

import { randomBytes, randomInt } from "node:crypto";
import { readFileSync, readdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { crc32 } from "node:zlib";

/** In the head of a snapshot file, the checksum covers everything after itself. */
const [CHECKSUM_AT, CHECKED_FROM] = [8, 12];
const MAX_BYTES_PER_SOCKET = 400;

/** The node that owns the added sockets. It has no process. */
const OWNER = 1;

/** Writes protobuf fields into one buffer. Each method takes the number of its field first. */
class FieldWriter {
  #end = 0;

  /** @param {number} capacity */
  constructor(capacity) {
    this.buffer = Buffer.alloc(capacity);
  }

  get bytes() {
    return this.buffer.subarray(0, this.#end);
  }

  #varint(value) {
    for (; value >= 128; value = Math.floor(value / 128)) this.buffer[this.#end++] = 128 + (value % 128);
    this.buffer[this.#end++] = value;
  }

  integer(field, value) {
    this.#varint(field * 8);
    this.#varint(value);
    return this;
  }

  fixed64(field, value) {
    this.#varint(field * 8 + 1);
    this.#end = this.buffer.writeUIntLE(value, this.#end, 6) + 2;
    return this;
  }

  /** Each character is one byte. */
  string(field, text) {
    this.#varint(field * 8 + 2);
    this.#varint(text.length);
    this.#end += this.buffer.write(text, this.#end, "latin1");
    return this;
  }

  /** The length is not known in advance, so it is padded to five bytes. */
  message(field, writeFields) {
    this.#varint(field * 8 + 2);
    const start = (this.#end += 5);
    writeFields();
    for (let at = 0; at < 5; at += 1) this.buffer[start - 5 + at] = (((this.#end - start) >>> (7 * at)) & 127) + (at < 4 ? 128 : 0);
    return this;
  }
}

/** @param {number} count */
function sortedIds(count) {
  const bytes = randomBytes(15 * count);
  return Array.from({ length: count }, (_, at) => bytes.toString("latin1", 15 * at, 15 * at + 15)).sort();
}

/** The numbers below `count`, in random order. @param {number} count */
function shuffled(count) {
  const numbers = new Uint32Array(count);
  for (let at = 0; at < count; at += 1) {
    const other = randomInt(at + 1);
    numbers[at] = numbers[other];
    numbers[other] = at;
  }
  return numbers;
}

/** As in a real cluster, the orders of sockets, sessions and users are unrelated. @param {number} count @param {boolean} hasRecovery */
function encodeSockets(count, hasRecovery) {
  const out = new FieldWriter(1000 + count * MAX_BYTES_PER_SOCKET);
  const [sockets, sessions, sessionOf, userOf] = [sortedIds(count), sortedIds(count), shuffled(count), shuffled(count)];
  const roomsOf = (socket) => [`user:u${userOf[sessionOf[socket]]}`, `room:${Math.floor(userOf[sessionOf[socket]] / 10)}`];
  const tomorrow = Date.now() + 86_400_000;

  out.message(3, () => out.fixed64(1, OWNER).string(3, "prepared").string(4, "127.0.0.1:0").string(5, "0.1.11").integer(6, 1).integer(7, 1));
  out.message(4, () => out.string(1, "/").fixed64(2, OWNER).integer(3, 1));
  sockets.forEach((id, at) => out.message(5, () => {
    out.string(1, id).string(2, id).string(3, sessions[sessionOf[at]]);
    for (const room of roomsOf(at)) out.string(5, room);
    out.fixed64(6, randomInt(1, 2 ** 47));
  }));
  sessions.forEach((id, at) => {
    const value = JSON.stringify({ user: `u${userOf[at]}`, name: `User ${userOf[at]}`, team: Math.floor(userOf[at] / 100) });
    out.message(6, () => out.string(1, id).string(2, value).integer(3, randomInt(1, 2 ** 47)).integer(4, tomorrow));
  });
  const writeHistory = (id, at) => out.message(7, () => {
    out.string(1, id);
    for (const room of roomsOf(at)) out.message(6, () => out.string(1, room));
    // A token has granted the two rooms and the three session values.
    for (let right = 1; right <= 5; right += 1) out.fixed64(13, right);
  });
  if (hasRecovery) {
    out.message(8, () => {
      out.string(1, "/").integer(2, 120_000).integer(3, 16 << 20);
      sockets.forEach(writeHistory);
    });
  }
  return out.bytes;
}

/**
 * The state must have no sockets yet. User `u25` gets a socket in `/`, the rooms `user:u25` and `room:2`, and a session of three keys.
 * @param {string} directory the node's `data_dir` @param {number} count @param {boolean} hasRecovery
 */
export function addSockets(directory, count, hasRecovery) {
  const newest = join(directory, readdirSync(directory, { recursive: true }).filter((name) => name.endsWith(".snapshot")).sort().at(-1));
  // Protobuf appends to a repeated field wherever its items stand.
  const file = Buffer.concat([readFileSync(newest), encodeSockets(count, hasRecovery)]);
  file.writeUInt32LE(crc32(file.subarray(CHECKED_FROM)), CHECKSUM_AT);
  writeFileSync(newest, file);
}
