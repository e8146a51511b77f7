// Recognises the two parsers that nodes have, and refuses any other. The nodes encode and decode all packets.
//
// It compares source code, because no sample packet can show that a parser hides or converts nothing.
"use strict";

const official = require("./official");

/** @typedef {{ Encoder?: any, Decoder?: any }} Parser */

const OWN_PARSER =
  "The option parser cannot run, because the nodes encode and decode all packets. Clients would get the fields that it hides. " +
  "Remove the option, and convert values before you emit them and in your handlers. " +
  'For MessagePack, use socket.io-msgpack-parser, or set socketio.parser = "msgpack" on the nodes';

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

/** @param {Parser} parser */
function isStandard({ Encoder, Decoder }) {
  if (!["encode", "encodeAsString", "encodeAsBinary"].every((method) => defines(Encoder, method))) return false;
  if (!["add", "decodeString"].every((method) => defines(Decoder, method))) return false;
  // The application can have another version of the package.
  const loaded = Object.entries(require.cache ?? {}).filter(([file]) => STANDARD_FILE.test(file));
  return [new official.Server()._parser, ...loaded.map(([, module]) => module?.exports)].some(
    (copy) => sourceOf(copy?.Encoder) === sourceOf(Encoder) && sourceOf(copy?.Decoder) === sourceOf(Decoder),
  );
}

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

module.exports = { checkParser, parserName };
