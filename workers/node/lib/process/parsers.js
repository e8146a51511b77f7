// Recognises the two parsers that nodes have, and refuses any other. The nodes encode and decode all packets.
//
// It compares source code, because no sample packet can show that a parser hides or converts nothing.
"use strict";

const official = require("../official");

/** @typedef {{ Encoder?: any, Decoder?: any }} Parser */

const OWN_PARSER =
  "The option parser cannot run, because the nodes encode and decode all packets. Only a reviver and the limits of the official Decoder work. " +
  "Remove the option, and convert values before you emit them and in your handlers. " +
  'For MessagePack, use socket.io-msgpack-parser, or set socketio.parser = "msgpack" on the nodes';

const METHODS = { Encoder: ["encode", "encodeAsString", "encodeAsBinary"], Decoder: ["add", "decodeString"] };
/** For each limit of the nodes: the option of the official decoder, and its default. */
const LIMITS = /** @type {const} */ ([
  ["max_attachments", "maxAttachments", 10],
  ["max_elements", "maxPayloadElements", 100],
  ["max_depth", "maxBinaryDepth", 100],
]);
/** The nodes read a limit as a 32-bit integer, and apply their own upper bound to it. */
const NO_LIMIT = 2 ** 31 - 1;

const STANDARD_FILE = /[\\/]node_modules[\\/]socket\.io-parser[\\/]/;
/** `Encoder.encode` and `Decoder.add` of `socket.io-msgpack-parser` without spaces. A bundler can rename the variables. */
const MSGPACK_ENCODE = /^function\(([\w$]+)\)\{return\[[\w$]+\.encode\(\1\)\];?\}$/;
const MSGPACK_ADD =
  /^function\(([\w$]+)\)\{var([\w$]+)=[\w$]+\.decode\(\1\);this\.checkPacket\(\2\)[;,]this\.emit\("decoded",\2\);?\}$/;

/**
 * The builds for `require` and for `import` differ only in how they name imports.
 * @param {unknown} type
 */
const sourceOf = (type) =>
  String(type)
    .replace(/\(0, \w+_1\.(\w+)\)/g, "$1")
    .replace(/\b\w+_1\./g, "");

/**
 * Whether the class has the method in its source, and the application has not replaced it.
 * @param {any} type
 * @param {string} method
 */
const defines = (type, method) => String(type).includes(String(type?.prototype?.[method]));

/**
 * Creates an encoder or decoder as Socket.IO does, and returns it if it runs only the official code.
 * The application's class may be a subclass whose constructor passes options.
 * @param {any} type
 * @param {"Encoder" | "Decoder"} name
 * @returns {any}
 */
function standardInstance(type, name) {
  let instance;
  try {
    instance = new type();
  } catch {
    return undefined;
  }
  // The application can have another version of the package.
  const loaded = Object.entries(require.cache ?? {}).filter(([file]) => STANDARD_FILE.test(file));
  const copies = [new official.Server()._parser, ...loaded.map(([, module]) => module?.exports)];
  const sources = new Set(copies.map((copy) => sourceOf(copy?.[name])));
  let base = Object.getPrototypeOf(instance);
  while (base && !sources.has(sourceOf(base.constructor))) base = Object.getPrototypeOf(base);
  if (!base || !METHODS[name].every((method) => defines(base.constructor, method))) return undefined;
  // These are the official class's own methods, and those of the emitter that a decoder extends.
  const methods = new Set(Object.getOwnPropertyNames(base));
  for (const inherited in base) methods.add(inherited);
  methods.delete("constructor");
  const isUnchanged = methods.values().every((method) => instance[method] === base[method]);
  return isUnchanged && !instance.replacer && !instance.hasListeners?.("decoded") ? instance : undefined;
}

/** @param {Parser} parser */
const isStandard = ({ Encoder, Decoder }) =>
  Boolean(standardInstance(Encoder, "Encoder") && standardInstance(Decoder, "Decoder"));

/**
 * The source of a method without spaces. It is empty for a subclass, whose constructor can change the result.
 * @param {any} type
 * @param {string} method
 */
function ownSource(type, method) {
  return Object.hasOwn(type?.prototype ?? {}, method) ? String(type.prototype[method]).replace(/\s/g, "") : "";
}

/** @param {Parser} parser */
const isMsgpack = ({ Encoder, Decoder }) =>
  MSGPACK_ENCODE.test(ownSource(Encoder, "encode")) && MSGPACK_ADD.test(ownSource(Decoder, "add"));

/**
 * @param {Parser} parser
 * @returns {"default" | "msgpack" | undefined} the node's parser that does the same
 */
function parserName(parser) {
  if (isMsgpack(parser)) return "msgpack";
  return isStandard(parser) ? "default" : undefined;
}

/** @param {Parser | undefined} parser the option of Socket.IO */
function checkParser(parser) {
  if (parser && !parserName(parser)) throw new Error(OWN_PARSER);
}

/**
 * The limits of the application's decoder that differ from the library's defaults.
 * @param {Parser | undefined} parser the option of Socket.IO
 * @returns {{ max_attachments?: number, max_elements?: number, max_depth?: number }}
 */
function parserLimits(parser) {
  const options = (parser && standardInstance(parser.Decoder, "Decoder")?.opts) ?? {};
  const changed = LIMITS.filter(([, option, standard]) => (options[option] ?? standard) !== standard);
  const whole = (/** @type {number} */ limit) => (limit < NO_LIMIT ? Math.max(Math.floor(limit), 0) : NO_LIMIT);
  return Object.fromEntries(changed.map(([name, option]) => [name, whole(options[option])]));
}

/**
 * The nodes have decoded a client's packet without the application's reviver. So the returned function encodes the
 * payload again, and lets the application's decoder read it.
 * @param {Parser | undefined} parser the option of Socket.IO, which has passed `checkParser`
 * @returns {(type: number, data: unknown) => any} returns nothing if the decoder rejects the packet
 */
function createReviver(parser) {
  const sample = parser && standardInstance(parser.Decoder, "Decoder");
  if (!parser || !(sample?.reviver ?? sample?.opts?.reviver)) return (_type, data) => data;
  const encoder = new parser.Encoder();
  return (type, data) => {
    const decoder = new parser.Decoder();
    let revived;
    decoder.on("decoded", (/** @type {{ data: unknown }} */ packet) => (revived = packet.data));
    try {
      for (const part of encoder.encode({ type, nsp: "/", data })) decoder.add(part);
    } catch {
      return undefined;
    }
    return revived;
  };
}

module.exports = { checkParser, createReviver, parserLimits, parserName };
