// Three machines with the files of `flotilla init`, or with official servers and Redis, behind HAProxy.
// Each machine is a network namespace. The process must have an empty network of its own.

import { execFileSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { FLOTILLA, Process, argumentsOf, path } from "../../../../workers/test/lib/cluster.mjs";
import { Deployment } from "../../../../workers/test/lib/deployment.mjs";
import { Machine, buildShim } from "../../../../workers/test/lib/machine.mjs";
import { HAPROXY } from "../../../../workers/test/lib/manual-configs.mjs";

const ADDRESSES = ["10.0.0.1", "10.0.0.2", "10.0.0.3"];
const PORTS = { listen: 3001, admin: 4001, cluster: 5001, gateway: 6001, push: 7001 };
const ENTRANCE = "http://127.0.0.1:443";

const run = (line) => execFileSync("env", line.split(" "));

class Host {
  /** The running programs, by their role. */
  programs = {};

  constructor(site, address) {
    this.site = site;
    this.address = address;
    this.cable = `cable${address.at(-1)}`;
    this.disk = new Machine(site.shim, join(site.directory, address), []);
    this.disk.skipRealSyncs();
  }

  async plugIn() {
    const args = ["--net", "sh", "-c", "echo ready; exec sleep 1h"];
    const holder = this.site.run(this.cable, () => new Process("unshare", args));
    await holder.until("a network namespace", () => holder.output.includes("ready"));
    this.enter = `--net=/proc/${holder.process.pid}/ns/net`;
    run(`ip link add ${this.cable} up type veth peer name eth0 netns ${holder.process.pid}`);
    for (const step of ["link set lo up", "link set eth0 up", `address add ${this.address}/24 dev eth0`])
      run(`nsenter ${this.enter} ip ${step}`);
    this.repair();
  }

  /** The switch drops all packets of this machine, and tells nobody. */
  cut = () => run(`ip link set ${this.cable} nomaster`);
  repair = () => run(`ip link set ${this.cable} master switch`);

  signal(name) {
    for (const program of Object.values(this.programs)) program.process.child.kill(name);
  }

  async die() {
    this.cut();
    await Promise.all(Object.values(this.programs).map((program) => program.stop("SIGKILL")));
  }

  start(role, command, env) {
    const spawn = () => new Process("nsenter", [this.enter, ...command], env, { cwd: this.site.directory });
    return (this.programs[role] = this.site.run(`${role}-${this.address}-${this.site.services.length}`, spawn));
  }

  stop = (role) => this.programs[role]?.stop("SIGTERM");

  status = () =>
    fetch(`http://${this.address}:${PORTS.admin}/status`)
      .then((response) => response.json())
      .catch(() => ({}));

  async startNode() {
    const { site, address, disk } = this;
    if (site.redis) return;
    const settings = { "node.name": address, data_dir: disk.dataDir, ...site.settings };
    for (const [name, port] of Object.entries(PORTS)) settings[`${name}.address`] = `${address}:${port}`;
    const files = ["--config=flotilla/cluster.toml", "--config=flotilla/settings.toml"];
    this.start("node", [FLOTILLA, ...files, ...argumentsOf(settings)], {
      ...site.variables("secrets.env"),
      ...disk.env,
    });
    await site.until("a ready node", async () => (await this.status()).ready);
  }

  startRedis = () => this.start("redis", ["redis-server", "--protected-mode", "no"], this.disk.env);

  async startApp() {
    const { site } = this;
    const worker = {
      ...site.variables("flotilla-app.service"),
      ...site.variables("app.env"),
      FLOTILLA_PREFERRED_NODE: this.address,
      NODE_OPTIONS: `--require "${path("node/register.js")}"`,
    };
    const app = this.start("app", [process.execPath, path("../cluster-tests/js/faults/machines/chat.cjs")], {
      PORT: 3000,
      NODE_PATH: path("node_modules"),
      RECOVERY: site.hasRecovery ? "1" : "",
      ...(site.redis ? { REDIS: site.redis.address } : worker),
    });
    await app.until("the application", () => app.output.includes(site.redis ? "listening" : "linked to the node"));
  }
}

export class Site extends Deployment {
  shim = buildShim(this.directory);
  hosts = ADDRESSES.map((address) => new Host(this, address));

  /** The URL of each HAProxy. */
  entrances = [ENTRANCE];

  /**
   * `redisAt` selects official servers, and is the index of the machine with Redis.
   * One HAProxy runs outside the machines. With the `balancer` "own", each machine has one. "round-robin" has no sticky sessions.
   */
  async start({ redisAt, hasRecovery, settings, balancer }) {
    this.redis = this.hosts[redisAt];
    this.hasRecovery = hasRecovery;
    this.settings = settings;
    const flags = [`--nodes=${ADDRESSES}`, "--domain=chat.example.com", hasRecovery ? "--recovery" : "--no-recovery"];
    execFileSync(FLOTILLA, ["init", "--app-on=all", ...flags], { cwd: this.directory });
    run("ip link set lo up");
    // Without an address of its own, a bridge takes that of a port, and changes it at a cut.
    run("ip link add switch up address 02:00:00:00:00:01 type bridge");
    run("ip address add 10.0.0.254/24 dev switch");
    for (const host of this.hosts) await host.plugIn();
    this.redis?.startRedis();
    await Promise.all(this.hosts.map((host) => host.startNode()));
    await Promise.all(this.hosts.map((host) => host.startApp()));
    const config = this.write("haproxy.cfg", this.#balancerConfig(balancer));
    const flagsOfHaproxy = ["-db", "-n", "400", "-f", config];
    if (balancer === "own") {
      for (const host of this.hosts) host.start("haproxy", [HAPROXY, ...flagsOfHaproxy]);
      this.entrances = ADDRESSES.map((address) => `http://${address}:443`);
    } else {
      this.run("haproxy", () => new Process(HAPROXY, flagsOfHaproxy));
    }
    for (const entrance of this.entrances) await this.untilListening(entrance);
  }

  #read(name) {
    return readFileSync(join(this.directory, "flotilla", name), "utf8");
  }

  #balancerConfig(balancer) {
    let config = this.#read("haproxy.cfg").replace(/^ +(user|group) .*| ssl crt .*|^listen push[^]*/gm, "");
    if (balancer === "round-robin") config = config.replace(/^ +stick.*/gm, "");
    return this.redis ? config.replace(/[34]001/g, "3000") : config;
  }

  variables(file) {
    return Object.fromEntries([...this.#read(file).matchAll(/(?<!#)(FLOTILLA_\w+)=(\S+)/g)].map((it) => it.slice(1)));
  }

  /** The machine of the leader, or of Redis. */
  async centre() {
    return this.redis ?? this.hosts[ADDRESSES.indexOf((await this.hosts[0].status()).leader)];
  }
}
