// A WebSocket client for the link: opens the connection, answers pings, and closes it.
//
// It reuses one buffer for reads and one for writes. With the package `ws` and its streams, the worker needs a fifth
// more CPU time for the loads `echo-200` and `dm` of `make compare`.
"use strict";

const { createHash, randomBytes } = require("node:crypto");
const { validateHeaderValue } = require("node:http");
const net = require("node:net");
const tls = require("node:tls");
const { setImmediate, setTimeout } = require("../timers");
const { FrameReader, FrameWriter, Opcode } = require("./websocket-frames");

/**
 * @typedef {object} Failure
 * @property {string} reason
 * @property {number} [status] that of HTTP, or a close code
 * @property {boolean} [isRefused] whether nothing listens at the address
 * @property {string} [tenure] the header `Flotilla-Tenure` of a node's response
 *
 * @typedef {object} Listener
 * @property {() => void} open
 * @property {(data: string | Buffer) => void} message not called once the connection is closing
 * @property {() => void} ping
 * @property {() => void} bytes called after each read, behind its messages and pings
 * @property {(failure: Failure) => void} close
 */

/** From RFC 6455, section 1.3. */
const ACCEPT_SUFFIX = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
const READ_BYTES = 64 * 1024;
const MAX_RESPONSE_BYTES = 16 * 1024;
const CloseCode = { NORMAL: 1000, NONE: 1005, ABNORMAL: 1006 };
const ENDED = "the connection ended";
const ABANDON_TIMEOUT_MS = 5000;

/** @type {Listener} */
const NO_LISTENER = { open() {}, message() {}, ping() {}, bytes() {}, close() {} };

class WebSocketClient {
  /** The size of all frames so far, whether they are sent or still wait. */
  queuedBytes = 0;
  /** @type {"opening" | "open" | "closing"} */
  #state = "opening";
  /** @type {Failure | undefined} the first cause of the end */
  #failure;
  /** @type {string | undefined} the start of the HTTP response, until its headers are complete */
  #response = "";
  /** @type {Buffer | undefined} the bytes that came with the end of the HTTP response, until they are read */
  #earlyFrames;
  #nonce = randomBytes(16).toString("base64");
  #reader = new FrameReader({
    message: (data) => this.isOpen && this.listener.message(data),
    control: (opcode, payload) => this.#handleControl(opcode, payload),
  });
  #writer = new FrameWriter();

  /**
   * @param {URL} url
   * @param {{ authorization: string, tls?: tls.SecureContextOptions }} options
   * @param {Listener} listener
   */
  constructor(url, options, listener) {
    validateHeaderValue("authorization", options.authorization);
    /** @type {Listener} the owner of the connection may replace it */
    this.listener = listener;
    /** @type {string | undefined} the header `Flotilla-Tenure`, once the connection is open */
    this.tenure = undefined;
    const isSecure = url.protocol === "wss:";
    const host = url.hostname.replace(/^\[|\]$/g, "");
    const buffer = Buffer.allocUnsafe(READ_BYTES);
    const onread = { buffer, callback: (/** @type {number} */ length) => (this.#read(buffer, length), true) };
    const address = { host, port: Number(url.port || (isSecure ? 443 : 80)), onread };
    /** @type {net.Socket} */
    this.socket = isSecure
      ? tls.connect({ servername: net.isIP(host) ? "" : host, ...options.tls, ...address })
      : net.connect(address);
    this.socket.setNoDelay(true);
    this.socket.once(isSecure ? "secureConnect" : "connect", () => this.#request(url, options.authorization));
    this.socket.on("end", () => {
      this.#readEarlyFrames();
      this.#state = "closing";
    });
    this.socket.on("error", (/** @type {NodeJS.ErrnoException} */ error) =>
      this.fail({ reason: error.message || String(error), isRefused: error.code === "ECONNREFUSED" }),
    );
    this.socket.on("close", () => {
      this.#state = "closing";
      this.listener.close(this.#failure ?? { status: CloseCode.ABNORMAL, reason: ENDED });
    });
  }

  get isOpen() {
    return this.#state === "open";
  }

  /** @param {import("./websocket-frames").Payload} data */
  send(data) {
    this.#write(typeof data === "string" || Array.isArray(data) ? Opcode.TEXT : Opcode.BINARY, data);
  }

  pong() {
    this.#write(Opcode.PONG, "");
  }

  /** Begins the closing handshake, which has no time limit. Gives up a connection that is not open yet. */
  close() {
    if (this.#state === "opening") return this.fail({ reason: "the worker has stopped" });
    this.#write(Opcode.CLOSE, Buffer.of(CloseCode.NORMAL >> 8, CloseCode.NORMAL & 0xff));
    this.#state = "closing";
  }

  /** Closes the connection in the background: it calls no listener, and does not keep the process alive. */
  abandon() {
    this.listener = NO_LISTENER;
    this.close();
    this.socket.unref();
    setTimeout(() => this.socket.destroy(), ABANDON_TIMEOUT_MS).unref();
  }

  /**
   * Ends the connection at once.
   * @param {Failure} failure
   */
  fail(failure) {
    this.#failure ??= failure;
    this.#state = "closing";
    this.socket.destroy();
  }

  /**
   * @param {URL} url
   * @param {string} authorization
   */
  #request({ host, pathname, search }, authorization) {
    const lines = [
      `GET ${pathname}${search} HTTP/1.1`,
      `Host: ${host}`,
      `Authorization: ${authorization}`,
      "Connection: Upgrade",
      "Upgrade: websocket",
      "Sec-WebSocket-Version: 13",
      `Sec-WebSocket-Key: ${this.#nonce}`,
    ];
    this.socket.write(`${lines.join("\r\n")}\r\n\r\n`, "latin1");
  }

  /**
   * @param {Buffer} bytes
   * @param {number} length
   */
  #read(bytes, length) {
    if (this.#response !== undefined) return this.#readResponse(this.#response + bytes.toString("latin1", 0, length));
    if (this.#earlyFrames) this.#readEarlyFrames();
    try {
      this.#reader.read(bytes, length);
    } catch (error) {
      return this.fail({ reason: /** @type {Error} */ (error).message });
    }
    this.listener.bytes();
  }

  /** @param {string} response all bytes so far */
  #readResponse(response) {
    if (this.#state !== "opening") return;
    const end = response.indexOf("\r\n\r\n");
    if (end === -1 && response.length <= MAX_RESPONSE_BYTES && "HTTP/1.".startsWith(response.slice(0, 7))) {
      this.#response = response;
      return;
    }
    const head = response.slice(0, Math.max(end, 0));
    const status = Number(/^HTTP\/1\.[01] (\d{3})/.exec(head)?.[1]);
    if (!status) return this.fail({ reason: "its answer is not HTTP" });
    const tenure = /^flotilla-tenure:[ \t]*(\S+)/im.exec(head)?.[1];
    if (status !== 101) return this.fail({ status, reason: `HTTP ${status}`, ...(tenure && { tenure }) });
    const accept = createHash("sha1").update(this.#nonce).update(ACCEPT_SUFFIX).digest("base64");
    if (/^sec-websocket-accept:[ \t]*(\S+)/im.exec(head)?.[1] !== accept)
      return this.fail({ reason: "its answer has a wrong Sec-WebSocket-Accept" });
    this.#response = undefined;
    this.#state = "open";
    this.tenure = tenure;
    this.listener.open();
    if (response.length === end + 4) return;
    // The owner may first replace the listener, after an `await`.
    this.#earlyFrames = Buffer.from(response.slice(end + 4), "latin1");
    setImmediate(() => this.#readEarlyFrames());
  }

  #readEarlyFrames() {
    const frames = this.#earlyFrames;
    this.#earlyFrames = undefined;
    if (frames) this.#read(frames, frames.length);
  }

  /**
   * @param {number} opcode
   * @param {Buffer} payload
   */
  #handleControl(opcode, payload) {
    if (opcode === Opcode.PING) {
      this.#write(Opcode.PONG, payload);
      this.listener.ping();
    } else if (opcode === Opcode.CLOSE) {
      const status = payload.length >= 2 ? payload.readUInt16BE() : CloseCode.NONE;
      this.#failure ??= { status, reason: payload.toString(undefined, 2) || ENDED };
      this.close();
      this.socket.end();
    }
  }

  /**
   * @param {number} opcode
   * @param {import("./websocket-frames").Payload} payload
   */
  #write(opcode, payload) {
    if (!this.isOpen) return;
    const frame = this.#writer.write(opcode, payload, this.socket.writableLength === 0);
    this.queuedBytes += frame.length;
    this.socket.write(frame);
  }
}

exports.NO_LISTENER = NO_LISTENER;
exports.WebSocketClient = WebSocketClient;
