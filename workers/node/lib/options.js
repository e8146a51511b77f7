// Reads and checks the package's own options, and names the Socket.IO options that have no effect in a worker.
"use strict";

const { hostname } = require("node:os");

/** Options of Socket.IO, and the settings of the nodes that replace them. */
const NODE_SETTINGS = {
  allowEIO3: "engine.allow_eio3",
  allowUpgrades: "engine.allow_upgrades",
  connectionStateRecovery: 'namespaces."<name>".recovery',
  cookie: "engine.cookie",
  cors: "engine.cors",
  httpCompression: "engine.http_compression",
  maxHttpBufferSize: "engine.max_payload_bytes",
  parser: "socketio.parser",
  pingInterval: "engine.ping_interval",
  pingTimeout: "engine.ping_timeout",
  transports: "engine.transports",
  upgradeTimeout: "engine.upgrade_timeout",
};

const URL_FIX =
  "Set FLOTILLA_URL (or the option flotilla.url) to the gateway.address of one or more nodes, such as ws://10.0.0.1:6001,ws://10.0.0.2:6001";
const KEY_FIX = "Set FLOTILLA_KEY (or the option flotilla.key) to one of the gateway.keys of the nodes";

/** @param {string} message */
const warn = (message) => process.emitWarning(message, "FlotillaWarning");

/** @param {string} text */
function linkUrl(text) {
  const address = text.trim().replace(/^http/, "ws");
  if (!/^wss?:\/\/[^@]+$/.test(address) || !URL.canParse(address)) {
    throw new Error(`The address of a node is missing or invalid. ${URL_FIX}`);
  }
  return new URL("/v1/workers", address);
}

/** @param {import("../index").FlotillaOptions} options */
function readOptions(options = {}) {
  const {
    url = process.env.FLOTILLA_URL ?? "",
    key = process.env.FLOTILLA_KEY ?? "",
    clientUrl = process.env.FLOTILLA_CLIENT_URL,
    name = `${hostname().slice(0, 50)}-${process.pid}`,
    tls = {},
    handover = "seamless",
    drainTimeout = 5000,
    ...unknown
  } = options;
  const [misspelt] = Object.keys(unknown);
  if (misspelt)
    throw new Error(`flotilla.${misspelt} is no option. Use url, key, clientUrl, name, tls, handover or drainTimeout`);
  if (!/^[ -~]*$/.test(key.trim())) throw new Error(`The key must be printable ASCII. ${KEY_FIX}`);
  if (!["seamless", "reconnect"].includes(handover))
    throw new Error('Set flotilla.handover to "seamless" or "reconnect"');
  if (!Number.isFinite(drainTimeout) || drainTimeout < 0)
    throw new Error("Set flotilla.drainTimeout to a number of milliseconds");
  if (clientUrl && !(/^https?:\/\//.test(clientUrl) && URL.canParse(clientUrl))) {
    throw new Error("Set FLOTILLA_CLIENT_URL (or the option flotilla.clientUrl) to a URL such as http://10.0.0.1:3001");
  }
  return { urls: String(url).split(",").map(linkUrl), key: key.trim(), clientUrl, name, tls, handover, drainTimeout };
}

/** @typedef {ReturnType<typeof readOptions>} Options */

/** @param {Record<string, unknown>} options */
function warnOfNodeSettings(options) {
  const moved = Object.entries(NODE_SETTINGS)
    .filter(([option]) => options[option] !== undefined)
    .map(([option, setting]) => `${option} (set ${setting})`);
  if (moved.length > 0) warn(`These options need a setting on the nodes: ${moved.join(", ")}`);
}

module.exports = { KEY_FIX, URL_FIX, readOptions, warn, warnOfNodeSettings };
