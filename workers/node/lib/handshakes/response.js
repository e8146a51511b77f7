// Parses the HTTP response that the application has written to the stream of a request.
"use strict";

/** @typedef {{ status: number, headers: [string, string][], body: Buffer }} Response */

const STATUS_LINE = /^HTTP\/1\.[01] (\d{3})/;
const END_OF_HEAD = "\r\n\r\n";

/**
 * Skips interim responses, such as "103 Early Hints".
 * @param {Buffer} bytes
 * @returns {Response | undefined} nothing unless the bytes begin with a whole head
 */
function parseResponse(bytes) {
  const headLength = bytes.indexOf(END_OF_HEAD);
  const [statusLine, ...lines] = bytes.toString("latin1", 0, Math.max(headLength, 0)).split("\r\n");
  const status = Number(STATUS_LINE.exec(statusLine)?.[1]);
  if (!status) return undefined;
  const body = bytes.subarray(headLength + END_OF_HEAD.length);
  if (status < 200 && status !== 101) return parseResponse(body);
  /** @type {Response["headers"]} */
  const headers = [];
  let isChunked = false;
  for (const line of lines) {
    const colon = line.indexOf(":");
    const name = line.slice(0, Math.max(colon, 0)).toLowerCase();
    if (name === "transfer-encoding") isChunked = true;
    else if (name) headers.push([name, line.slice(colon + 1).trim()]);
  }
  return { status, headers, body: isChunked ? joinChunks(body) : body };
}

/** @param {Buffer} rest a body with `Transfer-Encoding: chunked` */
function joinChunks(rest) {
  const chunks = [];
  for (;;) {
    const start = rest.indexOf("\r\n") + 2;
    const size = Number.parseInt(rest.toString("latin1", 0, start), 16);
    if (!(size > 0)) return Buffer.concat(chunks);
    chunks.push(rest.subarray(start, start + size));
    rest = rest.subarray(start + size + 2);
  }
}

module.exports = { parseResponse };
