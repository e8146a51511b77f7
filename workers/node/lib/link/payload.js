// Converts the arguments of an event to JSON text and attachments, and back, with Socket.IO's placeholders.
"use strict";

/** @typedef {{ json: string, attachments: readonly Buffer[] }} Payload */

/** @type {readonly Buffer[]} */
const NO_ATTACHMENTS = Object.freeze([]);

/** @param {unknown} value */
const isBinary = (value) => ArrayBuffer.isView(value) || value instanceof ArrayBuffer;

/**
 * @param {any} value
 * @returns {boolean}
 */
function containsBinary(value) {
  if (value === null || typeof value !== "object") return false;
  if (Array.isArray(value)) {
    for (let index = 0; index < value.length; index++) if (containsBinary(value[index])) return true;
    return false;
  }
  if (isBinary(value)) return true;
  const plain = typeof value.toJSON === "function" ? value.toJSON() : value;
  if (plain === null || typeof plain !== "object") return false;
  if (plain !== value && isBinary(plain)) return true;
  for (const key in plain) if (Object.hasOwn(plain, key) && containsBinary(plain[key])) return true;
  return false;
}

/**
 * Copies the bytes: they are sent later, and the application may reuse its buffer.
 * @param {ArrayBufferView | ArrayBuffer} data
 */
function copyBytes(data) {
  const isView = ArrayBuffer.isView(data);
  return Buffer.from(isView ? new Uint8Array(data.buffer, data.byteOffset, data.byteLength) : new Uint8Array(data));
}

/**
 * @param {any} value
 * @param {Buffer[]} attachments receives the binary values
 * @returns {unknown} a copy of `value` with placeholders
 */
function detach(value, attachments) {
  const plain = !isBinary(value) && typeof value?.toJSON === "function" ? value.toJSON() : value;
  if (plain === null || typeof plain !== "object") return plain;
  if (isBinary(plain)) return { _placeholder: true, num: attachments.push(copyBytes(plain)) - 1 };
  if (Array.isArray(plain)) return plain.map((item) => detach(item, attachments));
  return Object.fromEntries(Object.entries(plain).map(([key, item]) => [key, detach(item, attachments)]));
}

/**
 * @param {unknown[]} args
 * @returns {Payload}
 */
function encode(args) {
  if (!containsBinary(args)) return { json: JSON.stringify(args), attachments: NO_ATTACHMENTS };
  /** @type {Buffer[]} */
  const attachments = [];
  return { json: JSON.stringify(detach(args, attachments)), attachments };
}

/**
 * About the size of the packet. It counts one byte for each character.
 * @param {Payload} payload
 */
function payloadBytes({ json, attachments }) {
  let bytes = json.length;
  if (attachments.length > 0) for (const attachment of attachments) bytes += attachment.length;
  return bytes;
}

/**
 * Replaces the placeholders in `args`.
 * @param {any[]} args
 * @param {readonly Buffer[]} attachments
 */
function decode(args, attachments) {
  /** @type {any[]} */
  const containers = attachments.length > 0 ? [args] : [];
  for (const container of containers) {
    for (const [key, item] of Object.entries(container)) {
      if (item === null || typeof item !== "object") continue;
      if (item._placeholder === true && Number.isInteger(item.num)) container[key] = attachments[item.num];
      else containers.push(item);
    }
  }
  return args;
}

module.exports = { NO_ATTACHMENTS, encode, decode, payloadBytes };
