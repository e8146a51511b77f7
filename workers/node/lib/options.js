// Reads and checks the package's own options, from the code and from the environment.
"use strict";

const { readFileSync } = require("node:fs");
const { hostname } = require("node:os");
const { programName } = require("./process/program");
const { printNotice } = require("./warnings");

const WORKERS_PATH = "/v1/workers";
const URL_FIX =
  "Set FLOTILLA_URL (or the option flotilla.url) to the gateway.address of one or more nodes, such as ws://10.0.0.1:6001,ws://10.0.0.2:6001";
const KEY_FIX = "Set FLOTILLA_KEY (or the option flotilla.key) to one of the gateway.keys of the nodes";

/** `register` changes these. `startMs` is the time after the start of the process before which no code of the application ran. */
const defaults = { application: () => "", startMs: 0 };

let createdServers = 0;

/**
 * An empty variable counts as missing, because Compose and shells write `${X:-}` that way.
 * @param {string} name
 */
const variable = (name) => process.env[name]?.trim() || undefined;

/**
 * A path in the address is that of a proxy, and stays in front.
 * @param {string} text
 */
function linkUrl(text) {
  const address = text.trim().replace(/^http/, "ws");
  if (!/^wss?:\/\/[^@]+$/.test(address) || !URL.canParse(address)) {
    throw new Error(`The address of a node is missing or invalid. ${URL_FIX}`);
  }
  const { origin, pathname } = new URL(address);
  return new URL(origin + pathname.replace(/(\/v1\/workers)?\/*$/, WORKERS_PATH));
}

/** @param {string} text */
const isHttpUrl = (text) => /^https?:\/\//.test(text) && URL.canParse(text);

/** @returns {import("node:tls").SecureContextOptions} */
function tlsOfEnvironment() {
  const file = variable("FLOTILLA_TLS_CA");
  try {
    return file ? { ca: readFileSync(file) } : {};
  } catch (cause) {
    throw new Error(`Cannot read ${file}. Set FLOTILLA_TLS_CA to a file with certificates in PEM`, { cause });
  }
}

/** Counts a new server, and returns whether `FLOTILLA_SERVER` lets it use the cluster. */
function isChosenServer() {
  const chosen = variable("FLOTILLA_SERVER");
  if (chosen && !/^[1-9]\d*$/.test(chosen))
    throw new Error("Set FLOTILLA_SERVER to a number: 1 is the first Socket.IO server that the process creates");
  createdServers += 1;
  if (!chosen || Number(chosen) === createdServers) return true;
  printNotice(
    `Socket.IO server ${createdServers} of this process runs without the cluster, because FLOTILLA_SERVER is ${chosen}`,
  );
  return false;
}

/** Nothing if the process decides by its HTTP server. */
function role() {
  const value = variable("FLOTILLA_ROLE");
  if (value && value !== "worker" && value !== "job")
    throw new Error(`FLOTILLA_ROLE is "${value}". Set it to worker or job, or remove it`);
  return value;
}

function keepsAdapter() {
  const value = variable("FLOTILLA_ADAPTER");
  if (value && value !== "keep") throw new Error(`FLOTILLA_ADAPTER is "${value}". Set it to keep, or remove it`);
  return value === "keep";
}

function standbyEmits() {
  const value = variable("FLOTILLA_STANDBY_EMITS");
  if (value && value !== "local" && value !== "cluster")
    throw new Error(`FLOTILLA_STANDBY_EMITS is "${value}". Set it to local or cluster`);
  return value;
}

function takesOverAtOnce() {
  const value = variable("FLOTILLA_TAKEOVER");
  if (value && value !== "restart" && value !== "immediate")
    throw new Error(`FLOTILLA_TAKEOVER is "${value}". Set it to restart or immediate`);
  return value === "immediate";
}

/** Only a link tells the placement. Until then, the variables for standbys stand for "single". */
const expectsStandbys = () => Boolean(variable("FLOTILLA_STANDBY_EMITS") ?? variable("FLOTILLA_TAKEOVER"));

/** @param {import("../index").FlotillaOptions} options */
function readOptions(options) {
  const {
    url = variable("FLOTILLA_URL") ?? "",
    key = variable("FLOTILLA_KEY") ?? "",
    // An empty name is a choice here: it is the name of workers that have none.
    application = process.env.FLOTILLA_APPLICATION?.trim() ?? defaults.application(),
    clientUrl = variable("FLOTILLA_CLIENT_URL"),
    workerUrl = variable("FLOTILLA_WORKER_URL"),
    localPaths = variable("FLOTILLA_LOCAL_PATHS")?.split(/\s*,\s*/) ?? [],
    name = variable("FLOTILLA_WORKER_NAME") ?? `${hostname().slice(0, 50)}-${process.pid}`,
    tls = tlsOfEnvironment(),
    handover = variable("FLOTILLA_HANDOVER") ?? "reconnect",
    // `FLOTILLA_DRAIN_TIMEOUT` is a setting of the nodes.
    drainTimeout = Number(variable("FLOTILLA_WORKER_DRAIN_TIMEOUT") ?? 5000),
    ...unknown
  } = options;
  const [misspelt] = Object.keys(unknown);
  if (misspelt) {
    throw new Error(
      `flotilla.${misspelt} is not an option. Use url, key, application, clientUrl, workerUrl, localPaths, name, tls, handover or drainTimeout`,
    );
  }
  if (!/^[ -~]*$/.test(key.trim())) throw new Error(`The key must be printable ASCII. ${KEY_FIX}`);
  if (typeof application !== "string") throw new Error('Set flotilla.application to a name, such as "chat"');
  if (!["seamless", "reconnect"].includes(handover))
    throw new Error('Set FLOTILLA_HANDOVER (or the option flotilla.handover) to "seamless" or "reconnect"');
  if (keepsAdapter() && handover === "seamless") {
    throw new Error(
      'FLOTILLA_ADAPTER=keep needs the handover "reconnect": between two workers, a client would miss the packets of old servers. Remove FLOTILLA_HANDOVER (or the option flotilla.handover)',
    );
  }
  if (!Number.isFinite(drainTimeout) || drainTimeout < 0) {
    throw new Error(
      "Set FLOTILLA_WORKER_DRAIN_TIMEOUT (or the option flotilla.drainTimeout) to a number of milliseconds, such as 5000",
    );
  }
  if (clientUrl && !isHttpUrl(clientUrl)) {
    throw new Error("Set FLOTILLA_CLIENT_URL (or the option flotilla.clientUrl) to a URL such as http://10.0.0.1:3001");
  }
  if (workerUrl && !isHttpUrl(workerUrl))
    throw new Error("Set FLOTILLA_WORKER_URL (or the option flotilla.workerUrl) to a URL such as http://10.0.0.1:3000");
  if (!Array.isArray(localPaths) || !localPaths.every((path) => String(path).startsWith("/")))
    throw new Error("Set FLOTILLA_LOCAL_PATHS (or the option flotilla.localPaths) to paths such as /healthz,/metrics");
  const isNamed = (options.application ?? process.env.FLOTILLA_APPLICATION) !== undefined;
  const hasUrl = String(url) !== "" || process.env.NODE_ENV === "production";
  return {
    /** Empty if there is no cluster, outside of production. */
    urls: hasUrl ? String(url).split(",").map(linkUrl) : [],
    key: key.trim(),
    application,
    program: programName(application, isNamed),
    /** Whether the user has said which workers belong together, so that the Redis key must not tell them apart. */
    ignoresChannel: isNamed || process.env.FLOTILLA_PROGRAM !== undefined,
    isNamedInCode: options.application !== undefined,
    clientUrl,
    workerUrl,
    localPaths,
    name,
    tls,
    handover,
    drainTimeout,
    keepsAdapter: keepsAdapter(),
    standbyEmits: standbyEmits(),
    takesOverAtOnce: takesOverAtOnce(),
    expectsStandbys: expectsStandbys(),
  };
}

/** @typedef {ReturnType<typeof readOptions>} Options */

module.exports = {
  KEY_FIX,
  URL_FIX,
  WORKERS_PATH,
  defaults,
  expectsStandbys,
  isChosenServer,
  keepsAdapter,
  readOptions,
  role,
  tlsOfEnvironment,
  variable,
};
