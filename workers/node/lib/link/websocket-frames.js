// Reads and writes the frames of a WebSocket client (RFC 6455, section 5), without extensions and without I/O.
"use strict";

const { randomFillSync } = require("node:crypto");

const Opcode = { CONTINUATION: 0, TEXT: 1, BINARY: 2, CLOSE: 8, PING: 9, PONG: 10 };

const FINAL = 0x80;
const RESERVED = 0x70;
const MASKED = 0x80;
/** A longer payload has its length in 2 or in 8 further bytes. Control frames are never longer. */
const MAX_SHORT_LENGTH = 125;
const LENGTH_IN_2 = 126;
const LENGTH_IN_8 = 127;

/** The writer puts a payload here. The longest header fits before it, and the mask applies to aligned words. */
const PAYLOAD_OFFSET = 16;
/** Words of 8 bytes are masked twice as fast as words of 4. */
const WORD_BYTES = 8;
/** The writer's memory grows from the first size to the second. New memory for each frame would triple its cost. */
const FIRST_REUSED_BYTES = 64 * 1024;
const MAX_REUSED_BYTES = 4 * 1024 * 1024;
const NO_BYTES = Buffer.alloc(0);

/** @typedef {string | string[] | Buffer} Payload An array has the parts of one text. */

/**
 * @typedef {object} FrameHandler
 * @property {(data: string | Buffer) => void} message
 * @property {(opcode: number, payload: Buffer) => void} control
 */

class FrameReader {
  /** @type {Buffer} the start of a header whose rest has not arrived */
  #header = NO_BYTES;
  /** The first byte of the frame whose payload is arriving, and how much of the payload is missing. */
  #first = 0;
  #missing = 0;
  /** @type {Buffer} the memory for that payload, if it comes in several reads */
  #payload = NO_BYTES;
  /** The opcode of the message that has begun, or 0. */
  #messageOpcode = 0;
  /** @type {Buffer[]} */
  #messageParts = [];
  #handler;

  /** @param {FrameHandler} handler */
  constructor(handler) {
    this.#handler = handler;
  }

  /**
   * Reads the first `end` bytes. The caller may then overwrite them.
   * @param {Buffer} bytes
   * @param {number} end
   * @throws {Error} if a frame is invalid
   */
  read(bytes, end) {
    if (this.#header !== NO_BYTES) {
      bytes = Buffer.concat([this.#header, bytes.subarray(0, end)]);
      end = bytes.length;
      this.#header = NO_BYTES;
    }
    for (let start = 0; start < end;) {
      if (this.#missing === 0) {
        const short = start + 1 < end ? bytes[start + 1] : 0;
        const headerEnd = start + (short === LENGTH_IN_8 ? 10 : short === LENGTH_IN_2 ? 4 : 2);
        if (headerEnd > end) return void (this.#header = Buffer.from(bytes.subarray(start, end)));
        this.#beginFrame(bytes, start);
        start = headerEnd;
      }
      const partEnd = Math.min(start + this.#missing, end);
      if (this.#payload === NO_BYTES && partEnd - start < this.#missing)
        this.#payload = Buffer.allocUnsafe(this.#missing);
      if (this.#payload !== NO_BYTES) bytes.copy(this.#payload, this.#payload.length - this.#missing, start, partEnd);
      this.#missing -= partEnd - start;
      if (this.#missing === 0) this.#endFrame(bytes, start, partEnd);
      start = partEnd;
    }
  }

  /**
   * @param {Buffer} bytes
   * @param {number} start of a complete header
   */
  #beginFrame(bytes, start) {
    const first = (this.#first = bytes[start]);
    const short = bytes[start + 1];
    const opcode = first & 0x0f;
    const isValid =
      opcode >= Opcode.CLOSE
        ? opcode <= Opcode.PONG && first >= FINAL && short <= MAX_SHORT_LENGTH
        : opcode <= Opcode.BINARY && (opcode === Opcode.CONTINUATION) === (this.#messageOpcode !== 0);
    if (!isValid || first & RESERVED || short & MASKED) throw new Error("it sent an invalid WebSocket frame");
    if (opcode === Opcode.TEXT || opcode === Opcode.BINARY) this.#messageOpcode = opcode;
    if (short === LENGTH_IN_8) this.#missing = Number(bytes.readBigUInt64BE(start + 2));
    else this.#missing = short === LENGTH_IN_2 ? (bytes[start + 2] << 8) | bytes[start + 3] : short;
  }

  /**
   * @param {Buffer} bytes
   * @param {number} start
   * @param {number} end
   */
  #endFrame(bytes, start, end) {
    const own = this.#payload;
    this.#payload = NO_BYTES;
    const opcode = this.#first & 0x0f;
    const kept = () => (own === NO_BYTES ? Buffer.from(bytes.subarray(start, end)) : own);
    if (opcode >= Opcode.CLOSE) return this.#handler.control(opcode, kept());
    const parts = this.#messageParts;
    if (this.#first < FINAL) return void parts.push(kept());
    const isText = this.#messageOpcode === Opcode.TEXT;
    this.#messageOpcode = 0;
    if (isText && own === NO_BYTES && parts.length === 0)
      return this.#handler.message(bytes.toString(undefined, start, end));
    const whole = parts.length === 0 ? kept() : Buffer.concat([...parts.splice(0), kept()]);
    this.#handler.message(isText ? whole.toString() : whole);
  }
}

/** Memory for one frame, as bytes and as words. */
class FrameMemory {
  /** @param {number} payloadBytes */
  constructor(payloadBytes) {
    this.payloadBytes = payloadBytes;
    const words = Math.ceil((PAYLOAD_OFFSET + payloadBytes) / WORD_BYTES);
    // Node.js aligns the slices of its pool to 8 bytes.
    this.bytes = Buffer.allocUnsafe(WORD_BYTES * words);
    this.words = new BigInt64Array(this.bytes.buffer, this.bytes.byteOffset, words);
    /** The two halves of the word before the payload. The second one is the frame's mask. */
    this.maskSlots = new Int32Array(this.bytes.buffer, this.bytes.byteOffset + PAYLOAD_OFFSET - WORD_BYTES, 2);
  }

  /**
   * @param {Payload} payload
   * @returns {number} its length in bytes
   */
  put(payload) {
    if (typeof payload === "string") return this.bytes.write(payload, PAYLOAD_OFFSET);
    if (!Array.isArray(payload)) return payload.copy(this.bytes, PAYLOAD_OFFSET);
    return payload.reduce((length, part) => length + this.bytes.write(part, PAYLOAD_OFFSET + length), 0);
  }

  /**
   * @param {number} mask is applied to the payload. The header must be written afterwards
   * @param {number} length of the payload
   */
  mask(mask, length) {
    const { words, maskSlots } = this;
    maskSlots[0] = mask;
    maskSlots[1] = mask;
    const first = PAYLOAD_OFFSET / WORD_BYTES;
    const end = first + Math.ceil(length / WORD_BYTES);
    const doubleMask = words[first - 1];
    for (let word = first; word < end; word++) words[word] ^= doubleMask;
  }
}

/**
 * One unit of UTF-16 takes at most three bytes.
 * @param {Payload} payload
 * @returns {number}
 */
function maxBytesOf(payload) {
  if (Array.isArray(payload)) return payload.reduce((sum, part) => sum + 3 * part.length, 0);
  return typeof payload === "string" ? 3 * payload.length : payload.length;
}

/** @param {Payload} payload */
const bytesOf = (payload) =>
  Array.isArray(payload) ? payload.reduce((sum, part) => sum + Buffer.byteLength(part), 0) : Buffer.byteLength(payload);

class FrameWriter {
  #reused = new FrameMemory(FIRST_REUSED_BYTES);
  /** Clients choose much of the payload, so a proxy is safe only with masks that they cannot predict. */
  #masks = new Int32Array(2048);
  #masksLeft = 0;

  /**
   * @param {number} opcode
   * @param {Payload} payload
   * @param {boolean} mayReuse whether all earlier frames may be overwritten
   * @returns {Uint8Array} a final, masked frame
   */
  write(opcode, payload, mayReuse) {
    const memory = this.#memoryFor(payload, mayReuse);
    const length = memory.put(payload);
    memory.mask(this.#nextMask(), length);
    const { bytes } = memory;
    const lengthBytes = length <= MAX_SHORT_LENGTH ? 0 : length <= 0xffff ? 2 : 8;
    const start = PAYLOAD_OFFSET - 4 - lengthBytes - 2;
    bytes[start] = FINAL | opcode;
    bytes[start + 1] = MASKED | (lengthBytes === 0 ? length : lengthBytes === 2 ? LENGTH_IN_2 : LENGTH_IN_8);
    if (lengthBytes === 2) bytes.writeUInt16BE(length, start + 2);
    else if (lengthBytes === 8) bytes.writeBigUInt64BE(BigInt(length), start + 2);
    return bytes.subarray(start, PAYLOAD_OFFSET + length);
  }

  /**
   * @param {Payload} payload
   * @param {boolean} mayReuse
   */
  #memoryFor(payload, mayReuse) {
    const maxBytes = maxBytesOf(payload);
    if (!mayReuse || maxBytes > MAX_REUSED_BYTES) return new FrameMemory(bytesOf(payload));
    if (maxBytes > this.#reused.payloadBytes) this.#reused = new FrameMemory(Math.min(2 * maxBytes, MAX_REUSED_BYTES));
    return this.#reused;
  }

  #nextMask() {
    if (this.#masksLeft === 0) this.#masksLeft = randomFillSync(this.#masks).length;
    return this.#masks[--this.#masksLeft];
  }
}

module.exports = { FrameReader, FrameWriter, Opcode };
