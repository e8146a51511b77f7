// The part of `flotilla try` inside the application's processes. See node/src/program/try_command.
"use strict";

const childProcess = require("node:child_process");
const { existsSync, renameSync, writeFileSync } = require("node:fs");
const { syncBuiltinESMExports } = require("node:module");
const { basename, delimiter, join, relative } = require("node:path");
const threads = require("node:worker_threads");
const { isInTests } = require("./test-node");

const { FLOTILLA_TRY_FOLDER: FOLDER, FLOTILLA_TRY_OPTION: OPTION } = process.env;
// An ES bundle has no `__dirname`.
const REGISTER = typeof __dirname === "string" ? join(__dirname, "..", "..", "register.js") : "";
// Node.js ignores the options in the file of such a flag while NODE_OPTIONS is set.
const READS_OPTIONS_FILE = /^--(env|(experimental-(default-)?)?config)-file/;
const IS_HOOKED = Symbol.for("flotilla.hookedChildren");

/** @typedef {Record<string, string | undefined>} Variables */

/**
 * Yarn puts its own `node` first.
 * @param {Variables} variables
 */
function putStandInFirst(variables) {
  const first = join(String(FOLDER), "bin") + delimiter;
  if (process.platform !== "win32" && variables.PATH?.startsWith(first) === false)
    variables.PATH = first + variables.PATH;
}

/** @param {Variables} variables */
function removeOption(variables) {
  const own = variables.NODE_OPTIONS?.replace(String(OPTION), "");
  if (own) variables.NODE_OPTIONS = own;
  else delete variables.NODE_OPTIONS;
}

/**
 * Returns the variables of a child, so that it loads `register`.
 * @param {Variables} given
 * @param {boolean} [hasFlag] whether its arguments do that
 */
function variablesOfChild(given, hasFlag) {
  const variables = { ...given };
  // Such a child cannot become a worker.
  if (!variables.FLOTILLA_TRY_FOLDER) return variables;
  removeOption(variables);
  if (!hasFlag) variables.NODE_OPTIONS = (variables.NODE_OPTIONS ?? "") + OPTION;
  putStandInFirst(variables);
  return variables;
}

function hookChildren() {
  /** @type {any} */
  const children = childProcess;
  const { prototype } = children.ChildProcess;
  const { spawn } = prototype;
  // Each sandbox of a test runner loads this file again, but shares the module `child_process`.
  if (IS_HOOKED in prototype) return;
  prototype[IS_HOOKED] = true;
  prototype.spawn = function (/** @type {{ file: string, args: string[], envPairs?: string[] }} */ options) {
    const { file, args, envPairs = [] } = options;
    const hasFlag = /^node(\.exe)?$/.test(basename(file)) && args.some((it) => READS_OPTIONS_FILE.test(it));
    const given = Object.fromEntries(envPairs.map((pair) => pair.split(/(?<=.)=(.*)/s)));
    return spawn.call(this, {
      ...options,
      args: hasFlag ? [args[0], "--require", REGISTER, ...args.slice(1)] : args,
      envPairs: Object.entries(variablesOfChild(given, hasFlag)).map((pair) => pair.join("=")),
    });
  };
  for (const name of ["spawnSync", "execFileSync", "execSync"]) {
    const run = children[name];
    children[name] = (/** @type {string} */ command, /** @type {any[]} */ ...rest) => {
      const options = rest.find((it) => it && !Array.isArray(it));
      const env = variablesOfChild(options?.env ?? process.env);
      return run(command, ...rest.filter(Array.isArray), { ...options, env });
    };
  }
  if (isInTests) hookThreads();
  syncBuiltinESMExports();
}

/** A runner can give each test file a thread with its own environment, which lacks the option that loads `register`. */
function hookThreads() {
  threads.Worker = new Proxy(threads.Worker, {
    construct(Worker, [file, options], newTarget) {
      const env = typeof options?.env === "object" && variablesOfChild(options.env);
      return Reflect.construct(Worker, [file, env ? { ...options, env } : options], newTarget);
    },
  });
}

/** Lets the project see only its own options, so that a loader of `.env` files sets them as it does without a trial. */
function hideOption() {
  if (!FOLDER || !OPTION || !threads.isMainThread) return;
  removeOption(process.env);
  putStandInFirst(process.env);
  // Next.js copies these flags into NODE_OPTIONS, and joins two `--require` into one path.
  const [flag, file] = process.execArgv;
  if (flag === "--require" && (file === REGISTER || OPTION.includes(JSON.stringify(file))))
    process.execArgv.splice(0, 2);
  hookChildren();
}

/**
 * Tells the command which program is the worker, and where it serves pages.
 * @param {import("node:net").Server | undefined} httpServer
 */
function writeTrialNote(httpServer) {
  if (!FOLDER) return;
  if (httpServer?.listening === false) httpServer.once("listening", () => writeTrialNote(httpServer));
  const bound = httpServer?.address();
  const address =
    bound && typeof bound === "object" ? [bound.address.replace(/^(::|0\.0\.0\.0)$/, "127.0.0.1"), bound.port] : null;
  const note = join(FOLDER, "worker.json");
  // Another process may serve the pages.
  if (!address && existsSync(note)) return;
  const program = process.argv[1] ? relative(process.env.INIT_CWD ?? ".", process.argv[1]) : "node";
  const partial = join(FOLDER, `worker.${process.pid}`);
  try {
    writeFileSync(partial, JSON.stringify({ program, address }));
    renameSync(partial, note);
  } catch {
    // The trial has ended, or this process has left its machine. The clients' port then says that it finds no pages.
  }
}

module.exports = { hideOption, writeTrialNote };
