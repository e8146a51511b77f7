// Describes the program of this process: its entry file, its Redis key and its handlers. The nodes compare programs.
"use strict";

const { readFileSync, realpathSync } = require("node:fs");
const { createRequire } = require("node:module");
const { basename, dirname, isAbsolute, join, relative, sep } = require("node:path");

const MAX_BYTES = 64;
const HASH_LENGTH = 12;
/** pm2 loads the application from one of these files. */
const PM2_CONTAINER = /[\\/]ProcessContainer\w*\.js$/;
/** These folders differ between the source and the build of one program, or between its releases. */
const VARYING_FOLDER = /^(src|dist|build|out|lib|releases?|(releases?[-_]?|v)?\d[\d._-]*|[\da-f]{7,40})$/;
/** The extension of a script, and a bundler's hash before it. */
const ENDING = /([.-](?=[a-f]*\d)[\da-f]{8,})?\.[cm]?[jt]sx?$/;

/**
 * @param {string} path
 * @returns {{ name: string, folder: string } | undefined} the nearest `package.json` above the path that has a name
 */
function findPackage(path) {
  for (let folder = path; folder !== dirname(folder); folder = dirname(folder)) {
    try {
      const { name } = JSON.parse(readFileSync(join(folder, "package.json"), "utf8").trim());
      if (typeof name === "string") return { name, folder };
    } catch {
      // This folder has none.
    }
  }
  return undefined;
}

/** The name of the main script's package. */
function packageName() {
  let path = process.argv[1] ?? "";
  try {
    path = realpathSync(path);
  } catch {
    // The script can be named without its extension.
  }
  return findPackage(path)?.name ?? "";
}

/** @returns {string | undefined} nothing for `node -e`, and for a dependency's command, which can run any program */
function entryFile() {
  const script = PM2_CONTAINER.test(process.argv[1] ?? "") ? process.env.pm_exec_path : process.argv[1];
  if (!script || !isAbsolute(script)) return undefined;
  try {
    const file = createRequire(script).resolve(script);
    return file.split(sep).includes("node_modules") ? undefined : file;
  } catch {
    return undefined;
  }
}

/**
 * @param {string} application
 * @returns {string} such as "chat.js" or "shop:admin/index.js", or "" if the program is unknown
 */
function guessProgram(application) {
  const file = entryFile();
  if (!file) return "";
  const { name = "", folder = dirname(file) } = findPackage(file) ?? {};
  const folders = relative(folder, dirname(file)).split(sep);
  const path = [...folders.filter((it) => it && !VARYING_FOLDER.test(it)), basename(file).replace(ENDING, ".js")];
  // Without `register`, the application's name does not tell two packages apart.
  return (name && name !== application ? `${name}:` : "") + path.join("/");
}

/** @param {string} name */
function shortened(name) {
  if (Buffer.byteLength(name) <= MAX_BYTES) return name;
  const hash = require("node:crypto").createHash("sha256").update(name).digest("hex").slice(0, HASH_LENGTH);
  return `${hash}-${name.replace(/[^ -~]/g, "_").slice(HASH_LENGTH + 1 - MAX_BYTES)}`;
}

/**
 * @param {string} application
 * @param {boolean} isNamed whether the user has named the application, and so has said which workers belong together
 * @returns {string | undefined} nothing if the worker may join any program
 */
function programName(application, isNamed) {
  const name = process.env.FLOTILLA_PROGRAM?.trim() ?? (isNamed ? "" : guessProgram(application));
  return shortened(name) || undefined;
}

/**
 * @param {any} adapter an instance of the application's own adapter
 * @returns {string | undefined} the option `key` or `channelPrefix` of @socket.io/redis-adapter
 */
function channelOf(adapter) {
  // The channel of a namespace is `<key>#<namespace>#`.
  return typeof adapter?.channel === "string" ? shortened(adapter.channel.split("#/")[0]) : undefined;
}

/**
 * @param {Pick<import("../worker").Worker, "server" | "engine">} worker
 * @returns {Function[]} the middleware, handshake checks and `connection` handlers of a server
 */
function handlersOf({ server, engine }) {
  const handlers = [...server._nsps.values(), ...server.parentNsps.values()].flatMap((namespace) => [
    ...namespace._fns,
    ...namespace.listeners("connection"),
    ...namespace.listeners("connect"),
  ]);
  return [...handlers, ...engine.middlewares, engine.opts.allowRequest].filter(Boolean);
}

module.exports = { channelOf, handlersOf, packageName, programName, shortened };
