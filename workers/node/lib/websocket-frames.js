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
const REUSED_BYTES = 64 * 1024;
const NO_BYTES = Buffer.alloc(0);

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
  /** @type {Buffer[]} the parts of that payload, if it is a control frame's */
  #controlParts = [];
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
      this.#missing -= partEnd - start;
      this.#addPart(bytes, start, partEnd);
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
  #addPart(bytes, start, end) {
    const opcode = this.#first & 0x0f;
    const isLast = this.#missing === 0 && this.#first >= FINAL;
    const parts = opcode >= Opcode.CLOSE ? this.#controlParts : this.#messageParts;
    if (!isLast) return void parts.push(Buffer.from(bytes.subarray(start, end)));
    const joined = () => Buffer.concat([...parts.splice(0), bytes.subarray(start, end)]);
    if (opcode >= Opcode.CLOSE) return this.#handler.control(opcode, joined());
    const isText = this.#messageOpcode === Opcode.TEXT;
    this.#messageOpcode = 0;
    if (!isText) this.#handler.message(joined());
    else this.#handler.message(parts.length === 0 ? bytes.toString(undefined, start, end) : joined().toString());
  }
}

/** Memory for one frame, as bytes and as words. */
class FrameMemory {
  /** @param {number} payloadBytes */
  constructor(payloadBytes) {
    const words = Math.ceil((PAYLOAD_OFFSET + payloadBytes) / 4);
    // Node.js aligns the slices of its pool to 8 bytes.
    this.bytes = Buffer.allocUnsafe(4 * words);
    this.words = new Int32Array(this.bytes.buffer, this.bytes.byteOffset, words);
  }
}

class FrameWriter {
  #reused = new FrameMemory(REUSED_BYTES);
  /** Clients choose much of the payload, so a proxy is safe only with masks that they cannot predict. */
  #masks = new Int32Array(2048);
  #masksLeft = 0;

  /**
   * @param {number} opcode
   * @param {string | Buffer} payload
   * @param {boolean} mayReuse whether all earlier frames may be overwritten
   * @returns {Uint8Array} a final, masked frame
   */
  write(opcode, payload, mayReuse) {
    const isText = typeof payload === "string";
    // One unit of UTF-16 takes at most three bytes.
    const fits = mayReuse && payload.length * (isText ? 3 : 1) <= REUSED_BYTES;
    const { bytes, words } = fits ? this.#reused : new FrameMemory(Buffer.byteLength(payload));
    const length = isText ? bytes.write(payload, PAYLOAD_OFFSET) : payload.copy(bytes, PAYLOAD_OFFSET);
    const end = PAYLOAD_OFFSET + length;
    const mask = (words[PAYLOAD_OFFSET / 4 - 1] = this.#nextMask());
    for (let word = PAYLOAD_OFFSET / 4; 4 * word < end; word++) words[word] ^= mask;
    const lengthBytes = length <= MAX_SHORT_LENGTH ? 0 : length <= 0xffff ? 2 : 8;
    const start = PAYLOAD_OFFSET - 4 - lengthBytes - 2;
    bytes[start] = FINAL | opcode;
    bytes[start + 1] = MASKED | (lengthBytes === 0 ? length : lengthBytes === 2 ? LENGTH_IN_2 : LENGTH_IN_8);
    if (lengthBytes === 2) bytes.writeUInt16BE(length, start + 2);
    else if (lengthBytes === 8) bytes.writeBigUInt64BE(BigInt(length), start + 2);
    return bytes.subarray(start, end);
  }

  #nextMask() {
    if (this.#masksLeft === 0) this.#masksLeft = randomFillSync(this.#masks).length;
    return this.#masks[--this.#masksLeft];
  }
}

module.exports = { FrameReader, FrameWriter, Opcode };
