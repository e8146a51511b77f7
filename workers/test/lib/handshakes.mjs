// Sends the same handshakes, preflights, polls and POSTs to an official server and to a cluster, and compares the responses.
// It needs only URLs, so it works for applications in any language.

import assert from "node:assert/strict";
import { request as httpRequest } from "node:http";
import { request as httpsRequest } from "node:https";
import { text as readText } from "node:stream/consumers";
import { isDeepStrictEqual } from "node:util";
import { within } from "./until.mjs";

/**
 * @typedef {{ status: number, headers: Record<string, string[]>, body: string }} Response
 * @typedef {{ headers?: Record<string, string>, query?: string }} Visitor What a client adds to each of its requests.
 * @typedef {object} Options
 * @property {Record<string, Visitor>} [visitors] By default, `VISITORS`.
 * @property {string} [path] By default, `/socket.io/`.
 * @property {string[]} [ignoredHeaders] Lower-case names of headers that are not compared.
 * @property {string[]} [ignoredFields] Fields of the open packet that are not compared.
 * @property {RegExp} [random] A global pattern for the parts of headers and bodies that differ between requests.
 * @property {RegExp} [skipped] Matches the names of the requests that are not sent. See `SINGLE_REQUESTS`.
 */

/** Applications under test should allow the first origin, and not the second. */
export const FRIEND = "https://friend.example";
export const STRANGER = "https://stranger.example";

/** @type {Record<string, Visitor>} */
export const VISITORS = {
  "no origin": {},
  friend: { headers: { origin: FRIEND } },
  stranger: { headers: { origin: STRANGER } },
};

/** Every server gets this `Host`, so that redirects and same-origin checks do not depend on its port. */
const HOST = "app.example";
const POLLING = "EIO=4&transport=polling";
const WEBSOCKET = "EIO=4&transport=websocket";
const PREFLIGHT = { "access-control-request-method": "POST", "access-control-request-headers": "authorization" };
export const UPGRADE = {
  connection: "Upgrade",
  upgrade: "websocket",
  "sec-websocket-version": "13",
  "sec-websocket-key": Buffer.alloc(16).toString("base64"),
};

/** The requests that are not followed by others. */
const SINGLE_REQUESTS = {
  "WebSocket handshake": { query: WEBSOCKET, headers: UPGRADE },
  preflight: { query: POLLING, method: "OPTIONS", headers: PREFLIGHT },
  "POST without a sid": { query: POLLING, method: "POST" },
  "unknown transport": { query: "EIO=4&transport=pigeon" },
  "revision 3": { query: "EIO=3&transport=polling&b64=1" },
};

/** These describe the connection or the web server, and not the application's decision. */
const CONNECTION_HEADERS =
  /^(connection|content-length|date|keep-alive|sec-websocket-.*|server|transfer-encoding|upgrade)$/;
/** These describe the open packet, which the node writes. */
const PACKET_HEADERS = /^(cache-control|content-encoding|content-type)$/;
const CORS_HEADERS = /^(access-control-.*|vary)$/;

/**
 * Sends one request on a new connection. The body of an accepted WebSocket is its first message.
 * A connection that closes without a response counts as status 400, which a node sends in that case.
 * @param {string} url
 * @param {{ method?: string, headers?: Record<string, string>, body?: string }} [options]
 * @returns {Promise<Response>}
 */
export function send(url, { method = "GET", headers, body } = {}) {
  const options = { method, headers: { host: HOST, ...headers }, agent: false, rejectUnauthorized: false };
  const request = (url.startsWith("https:") ? httpsRequest : httpRequest)(url, options);
  const response = new Promise((resolve, reject) => {
    const finish = ({ statusCode, headersDistinct }, text) =>
      resolve({ status: statusCode, headers: { ...headersDistinct }, body: text });
    let hasHead = false;
    request.on("response", async (head) => {
      hasHead = true;
      finish(head, await readText(head).catch(() => ""));
    });
    request.on("upgrade", async (head, socket, start) => finish(head, await firstMessage(socket, start)));
    request.on("error", (error) => {
      if (error.code !== "ECONNRESET") reject(error);
      else if (!hasHead) resolve({ status: 400, headers: {}, body: "" });
    });
  });
  request.end(body);
  return within(`the response to ${method} ${url}`, response).finally(() => request.destroy());
}

/** Reads an uncompressed frame of less than 64 KiB, and closes the socket. */
async function firstMessage(socket, start) {
  socket.on("error", () => {}).unshift(start);
  let bytes = Buffer.alloc(0);
  for await (const chunk of socket) {
    bytes = Buffer.concat([bytes, chunk]);
    if (bytes.length < 4) continue;
    const [offset, length] = bytes[1] === 126 ? [4, bytes.readUInt16BE(2)] : [2, bytes[1]];
    if (bytes.length >= offset + length) return bytes.toString("utf8", offset, offset + length);
  }
  return "";
}

/**
 * @param {Response} response
 * @returns {Record<string, any> | undefined} nothing if the handshake was refused
 */
export function openPacketOf({ status, body }) {
  const json = /^(?:\d+:)?0(\{.*?\})/.exec(body)?.[1];
  return json && (status === 200 || status === 101) ? JSON.parse(json) : undefined;
}

/**
 * The part of a response that must be equal. A header that was sent twice appears twice.
 * @param {Response} response
 * @param {Options} options
 * @param {RegExp} [only] the names of the compared headers
 */
function comparedPart(response, { ignoredHeaders = [], ignoredFields = [], random }, only = /./) {
  const packet = openPacketOf(response);
  const mask = (text) => {
    const masked = (packet ? text.replaceAll(packet.sid, "<sid>") : text).replace(/expires=[^;]*/i, "expires=<date>");
    return random ? masked.replaceAll(random, "<random>") : masked;
  };
  const isCompared = (name) =>
    only.test(name) &&
    !CONNECTION_HEADERS.test(name) &&
    !ignoredHeaders.includes(name) &&
    !(packet && PACKET_HEADERS.test(name));
  const headers = Object.entries(response.headers)
    .filter(([name]) => isCompared(name))
    .flatMap(([name, values]) =>
      (name === "vary" ? values.join().split(/, ?/) : values).map((value) => `${name}: ${mask(value)}`),
    );
  const fields = Object.entries(packet ?? {}).filter(([name]) => name !== "sid" && !ignoredFields.includes(name));
  const body = packet ? Object.fromEntries(fields) : mask(response.body);
  return { status: response.status, headers: headers.sort(), body };
}

/** Whether a browser lets a page of `origin` read the response. */
const isReadable = ({ status, headers }, origin) =>
  status < 300 && [origin, "*"].includes(headers["access-control-allow-origin"]?.join());

/**
 * Sends all requests of each visitor.
 * @param {string} url of the server that gets the requests without a sid
 * @param {Options & { laterUrl?: string }} [options] `laterUrl` gets the requests with a sid
 * @returns {Promise<Record<string, any>>} the compared parts, by names such as "friend: preflight"
 */
export async function observeHandshakes(url, options = {}) {
  const { visitors = VISITORS, path = "/socket.io/", laterUrl = url, skipped } = options;
  const observed = {};
  for (const [visitorName, visitor] of Object.entries(visitors)) {
    const ask = (base, { query, headers, ...rest }) =>
      send(`${base}${path}?${[query, visitor.query].filter(Boolean).join("&")}`, {
        ...rest,
        headers: { ...visitor.headers, ...headers },
      });
    const note = (name, value) => (observed[`${visitorName}: ${name}`] = value);
    for (const [name, request] of Object.entries(SINGLE_REQUESTS))
      if (!skipped?.test(name)) note(name, comparedPart(await ask(url, request), options));

    const handshake = await ask(url, { query: POLLING });
    note("polling handshake", comparedPart(handshake, options));
    const packet = openPacketOf(handshake);
    if (!packet) continue;
    const query = `${POLLING}&sid=${packet.sid}`;
    const origin = visitor.headers?.origin;
    // A node answers this preflight for every origin, because only a page that can read the handshake knows the sid.
    if (origin && isReadable(handshake, origin) && !skipped?.test("preflight with a sid")) {
      const preflight = await ask(laterUrl, { query, method: "OPTIONS", headers: PREFLIGHT });
      note("preflight with a sid", { isReadable: isReadable(preflight, origin) });
    }
    // The application's middleware does not see these requests at a node, so only their CORS headers must be equal.
    const later = { POST: { query, method: "POST", body: "40" }, poll: { query } };
    for (const [name, request] of Object.entries(later)) {
      const { status, headers } = comparedPart(await ask(laterUrl, request), options, CORS_HEADERS);
      note(name, { status, headers });
    }
    await ask(laterUrl, { query, method: "POST", body: "1" });
  }
  return observed;
}

/**
 * Asserts that a cluster responds as the official server does: at the first node, with the later requests at the second
 * node if there is one, and at the worker's own port if that is given.
 * @param {{ official: string, nodes: { url: string }[], ownPort?: string }} servers URLs without a path
 * @param {Options} [options]
 * @returns {Promise<Record<string, any>>} what the official server has sent, for assertions that the program has an effect
 */
export async function assertSameHandshakes({ official, nodes: [first, second], ownPort }, options = {}) {
  const expected = await observeHandshakes(official, options);
  const routes = [
    ["at a node", first.url, first.url],
    ["through two nodes", second?.url, first.url],
    ["at the worker's own port", ownPort, ownPort],
  ];
  for (const [route, url, laterUrl] of routes.filter(([, url]) => url)) {
    const actual = await observeHandshakes(url, { ...options, laterUrl });
    const names = Object.keys({ ...expected, ...actual });
    const differing = names.filter((name) => !isDeepStrictEqual(actual[name], expected[name]));
    const pick = (observed) => ({ [route]: Object.fromEntries(differing.map((name) => [name, observed[name]])) });
    assert.deepEqual(pick(actual), pick(expected));
  }
  return expected;
}
