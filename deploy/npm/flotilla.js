#!/usr/bin/env node
// The command `flotilla` of the npm package. It finds the program for this machine, and runs it.
"use strict";

const { spawn } = require("node:child_process");
const { readFileSync } = require("node:fs");
const { constants } = require("node:os");
const { dirname, join } = require("node:path");

/** Signals to stop that come within this many milliseconds count as one. */
const SAME_SIGNAL = 500;
const IS_WINDOWS = process.platform === "win32";
const OTHER_WAYS = "Run the node in a container with Debian, or compile it from its source code.";

/** @type {(message: string) => never} */
const fail = (message) => {
  console.error(`flotilla: ${message}`);
  process.exit(1);
};

/** @param {string} path */
const readJson = (path) => JSON.parse(readFileSync(path, "utf8"));

/** @returns {string | undefined} The version of this machine's glibc, if that is its C library. */
function glibcVersion() {
  return /** @type {{ header: { glibcVersionRuntime?: string } }} */ (process.report.getReport()).header
    .glibcVersionRuntime;
}

/** @returns {string} The path of the program. */
function findProgram() {
  const launcher = readJson(join(__dirname, "package.json"));
  const programs = Object.keys(launcher.optionalDependencies ?? launcher.peerDependencies);
  const platforms = programs.map((each) => each.slice(launcher.name.length + 1));
  const glibc = process.platform === "linux" ? glibcVersion() : undefined;
  const machine = `${process.platform}-${process.arch}`;
  const isStatic = !glibc && platforms.includes(`${machine}-musl`);
  const platform = isStatic ? `${machine}-musl` : machine;
  const name = `${launcher.name}-${platform}`;
  const noGlibc = `the flotilla binary needs glibc, and this system has another C library, as Alpine does. ${OTHER_WAYS}`;

  let manifest;
  try {
    manifest = require.resolve(`${name}/package.json`);
  } catch {
    if (!platforms.includes(platform)) {
      const advice = IS_WINDOWS ? "Run the node in WSL 2 or in a container." : OTHER_WAYS;
      fail(`${launcher.name} has no binary for ${platform}, only for ${platforms.join(" and ")}. ${advice}`);
    }
    if (process.platform === "linux" && !glibc && !isStatic) fail(noGlibc);
    fail(
      `the package ${name} ${launcher.version} with the binary is not installed. Install it alongside ${launcher.name}. ` +
        "npm leaves it out with --omit=optional, and if package-lock.json or node_modules is from another platform.",
    );
  }

  const { version, minimumGlibc } = readJson(manifest);
  if (version !== launcher.version) {
    fail(`${launcher.name} is ${launcher.version}, but ${name} is ${version}. Install the same version of both.`);
  }
  if (minimumGlibc && !glibc) fail(noGlibc);
  if (minimumGlibc && Number(glibc?.split(".")[1]) < Number(minimumGlibc.split(".")[1])) {
    fail(`the flotilla binary needs glibc ${minimumGlibc} or newer, and this system has ${glibc}. ${OTHER_WAYS}`);
  }
  return join(dirname(manifest), IS_WINDOWS ? "flotilla.exe" : "flotilla");
}

/**
 * Runs the program, and ends as it does.
 *
 * A second signal makes a node stop without draining. But one Ctrl-C reaches each process of the group, and npm passes
 * it on once more. So the program gets a process group of its own, and its signals only from here.
 * Only `try` stays in the group, because its application needs the terminal. That command ignores a repeated signal.
 *
 * @param {string} program
 */
function run(program) {
  let lastStop = -Infinity;
  for (const signal of /** @type {const} */ (["SIGINT", "SIGTERM"])) {
    process.on(signal, () => {
      if (performance.now() - lastStop < SAME_SIGNAL) return;
      lastStop = performance.now();
      child.kill(signal);
    });
  }
  process.on("SIGHUP", () => child.kill("SIGHUP"));

  const child = spawn(program, process.argv.slice(2), { stdio: "inherit", detached: process.argv[2] !== "try" });
  child.on("error", (error) => fail(`cannot start ${program}: ${error.message}`));
  if (child.pid === undefined) return;

  // If this process is killed, the pipe closes, and the shell kills the program. Without a shell, only that is lost.
  const guard = spawn("/bin/sh", ["-c", `read -r _ || kill -KILL ${child.pid}`], {
    stdio: ["pipe", "ignore", "ignore"],
    detached: true,
  });
  guard.on("error", () => {});

  child.on("exit", (code, signal) => {
    guard.kill("SIGKILL");
    process.exitCode = signal ? 128 + constants.signals[signal] : (code ?? 1);
  });
}

/**
 * Windows sends Ctrl-C to each process of the console, and `child.kill` would end the program without a drain. So this
 * process only waits. If it is killed, Node.js ends its child.
 *
 * @param {string} program
 */
function runOnWindows(program) {
  for (const signal of ["SIGINT", "SIGBREAK", "SIGHUP"]) process.on(signal, () => {});
  const child = spawn(program, process.argv.slice(2), { stdio: "inherit" });
  child.on("error", (error) => fail(`cannot start ${program}: ${error.message}`));
  child.on("exit", (code) => (process.exitCode = code ?? 1));
}

if (IS_WINDOWS) runOnWindows(findProgram());
else run(findProgram());
