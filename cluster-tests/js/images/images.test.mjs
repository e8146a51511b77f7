// Runs the images that build.sh has built in FLOTILLA_IMAGES. They share the network and the processes of this machine.

import assert from "node:assert/strict";
import { execFileSync, spawn, spawnSync } from "node:child_process";
import { once } from "node:events";
import { existsSync, readFileSync, statSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { trackStart } from "../../../workers/test/lib/starts.mjs";
import { connect } from "../lib/client.mjs";
import { until, within } from "../lib/until.mjs";

const KEY = "the-key-of-the-images-test";
const env = { PATH: process.env.PATH, BUILDAH_ISOLATION: "chroot", CONTAINERS_STORAGE_CONF: join(process.env.FLOTILLA_IMAGES, "storage.conf") };
/** @type {(...args: string[]) => string} */
const buildah = (...args) => execFileSync("buildah", args, { env, encoding: "utf8" }).trim();
/** @type {(name: string) => string} */
const source = (name) => readFileSync(new URL(`../../../${name}`, import.meta.url), "utf8");

/** A container of an image, with the user and the variables that the image names. */
class Container {
  log = "";

  /**
   * @param {import("node:test").TestContext} t
   * @param {string} image
   */
  constructor(t, image) {
    this.config = JSON.parse(buildah("inspect", "--type", "image", image)).Docker.config;
    this.name = buildah("from", "--pull-never", image);
    this.root = buildah("mount", this.name);
    t.after(async () => {
      if (this.child?.exitCode === null) await this.stop("SIGKILL");
      buildah("rm", this.name);
    });
  }

  /** @type {(command: string[], variables: Record<string, string>) => string[]} */
  #arguments(command, variables) {
    return ["run", ...Object.entries(variables).map(([name, value]) => `--env=${name}=${value}`), this.name, "--", ...command];
  }

  /** @type {(command: string[], variables?: Record<string, string>) => import("node:child_process").SpawnSyncReturns<string>} */
  run(command, variables = {}) {
    return spawnSync("buildah", this.#arguments(command, variables), { env, encoding: "utf8" });
  }

  /** Starts the image's own command. @param {Record<string, string>} variables */
  start(variables) {
    const command = [...(this.config.Entrypoint ?? []), ...(this.config.Cmd ?? [])];
    this.child = trackStart(spawn("buildah", this.#arguments(command, variables), { env, stdio: ["ignore", "pipe", "pipe"] }));
    for (const stream of [this.child.stdout, this.child.stderr]) stream.on("data", (text) => (this.log += text));
  }

  /** The process of the image's command: the last descendant of buildah. @returns {number} */
  get pid() {
    for (let pid = this.child.pid; ; ) {
      const child = parseInt(spawnSync("pgrep", ["--parent", String(pid)], { encoding: "utf8" }).stdout);
      if (!child) return pid;
      pid = child;
    }
  }

  /** @returns {number} */
  get user() {
    return Number(readFileSync(`/proc/${this.pid}/status`, "utf8").match(/^Uid:\s+(\d+)/m)[1]);
  }

  /** Resolves to the exit code. @type {(signal: NodeJS.Signals) => Promise<number>} */
  async stop(signal) {
    const ended = once(this.child, "exit");
    process.kill(this.pid, signal);
    return (await within(`the end of ${this.name}`, ended, () => this.log.slice(-400)))[0];
  }
}

test("the node's image has the licences, the public authorities, and a stripped program", (t) => {
  const { root } = new Container(t, "flotilla");
  assert.equal(readFileSync(join(root, "usr/share/doc/flotilla/LICENSE"), "utf8"), source("LICENSE"));
  assert.match(readFileSync(join(root, "usr/share/doc/flotilla/THIRD-PARTY-NOTICES"), "utf8"), /Mozilla Public License.*\nFor tokio \d/s);
  assert.ok(statSync(join(root, "etc/ssl/certs/ca-certificates.crt")).size > 100_000);
  const sections = execFileSync("readelf", ["--sections", "--wide", join(root, "usr/local/bin/flotilla")], { encoding: "utf8" });
  assert.doesNotMatch(sections, /\.symtab|\.debug_info/);
});

test("the images of the node and of the worker run together", async (t) => {
  const [worker, node] = [new Container(t, "chat"), new Container(t, "flotilla")];
  node.start({
    FLOTILLA_APPS: "gateway,admin",
    FLOTILLA_GATEWAY__KEYS: KEY,
    FLOTILLA_ADMIN_UI__PASSWORD: "password-of-the-test",
    ...Object.fromEntries(["LISTEN", "ADMIN", "GATEWAY"].map((port) => [`FLOTILLA_${port}__ADDRESS`, "127.0.0.1:0"])),
  });
  const bound = join(node.root, "var/lib/flotilla/addresses.json");
  await until("the node's addresses", () => existsSync(bound), () => node.log.slice(-400));
  const addresses = JSON.parse(readFileSync(bound, "utf8"));
  const url = `http://${addresses.listen}`;
  await until("a ready node", async () => (await fetch(`http://${addresses.admin}/readyz`)).ok, () => node.log.slice(-400));
  const checkHealth = () => node.run(node.config.Healthcheck.Test.slice(1), { FLOTILLA_ADMIN__ADDRESS: addresses.admin }).status;

  await t.test("the node runs as user 10001, and passes the health check", () => {
    assert.equal(node.user, 10001);
    assert.equal(statSync(bound).uid, 10001);
    assert.equal(checkHealth(), 0);
  });

  await t.test("the node serves the client for browsers and the admin UI", async () => {
    const version = JSON.parse(source("node/web/package.json")).dependencies["socket.io-client"];
    assert.ok((await (await fetch(`${url}/socket.io/socket.io.min.js`)).text()).includes(`Socket.IO v${version}`));
    assert.match(await (await fetch(`${url}/admin/`)).text(), /<title>Socket\.IO Admin UI/);
  });

  await t.test("a message of the chat passes through the worker, which stops at SIGTERM", async (t) => {
    worker.start({ FLOTILLA_URL: `ws://${addresses.gateway}`, FLOTILLA_KEY: KEY });
    const join = (/** @type {string} */ name) => connect(t, { id: "the node", url }, { auth: { name } });
    const [ada, bob] = [await join("Ada"), await join("Bob")];
    const said = new Promise((resolve) => bob.socket.once("said", resolve));
    ada.emit("say", "hello");
    assert.deepEqual(await within("the message", said, () => worker.log), { name: "Ada", text: "hello", number: 1, pid: worker.pid });
    assert.equal(worker.user, 1000);
    assert.equal(await worker.stop("SIGTERM"), 0, worker.log);
  });

  await t.test("the node stops at SIGTERM, and then fails the health check", async () => {
    assert.equal(await node.stop("SIGTERM"), 0, node.log);
    assert.equal(checkHealth(), 1);
  });
});
