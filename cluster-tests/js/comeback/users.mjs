// The users of a round, and their tabs.

import { createInterface } from "node:readline";
import { io } from "socket.io-client";
import { Process, path } from "../../../workers/test/lib/cluster.mjs";
import { PackageTab } from "./package-tab.mjs";
import { here } from "./site.mjs";
import { JavaScriptTab, PythonTab } from "./tabs.mjs";

/** The user of each busy tab. */
export const BUSY = ["ann", "ann", "bob", "cem", "dia"];
/** These get no packet for longer than `max_age`. */
const QUIET = ["quentin", "quinn", "1007"];
const PYTHON = { pia: "busy", pit: "quiet" };

/** With `packageClients`, the tabs at these places use the package: two busy ones and a quiet one. */
const PACKAGE_PLACES = [1, 2, 5];
/** The limit for one step. Each of these devices keeps reconnecting. */
const MAX_LOST_DEVICES = 2;

export const DOCS = ["doc:1", "doc:2"];

const TRANSPORTS = { websocket: ["websocket"], upgrading: ["polling", "websocket"], polling: ["polling"] };

export class Users {
  /** The open tabs, with those of `BUSY` first. */
  tabs = [];
  /** The tabs that were logged out in this step. They still run. */
  #lost = [];
  #urls = 0;

  /** @param {import("./round.mjs").Round} round */
  constructor(round) {
    this.round = round;
  }

  async start() {
    for (const user of [...BUSY, ...QUIET]) this.tabs.push(this.#open(this.#profile(user, BUSY.includes(user) ? "busy" : "quiet")));
    if (this.round.setup.pythonClients) await this.#startPython();
  }

  #nextUrl = () => `http://${this.round.site.entrances[this.#urls++ % this.round.site.entrances.length]}`;

  #open = (profile) => (profile.usesPackage ? new PackageTab(this.round, profile) : new JavaScriptTab(this.round, profile, this.#nextUrl));

  /** Each profile has a login of its own. `at` is the tab's place. */
  #profile(user, team, at = this.tabs.length) {
    const { setup, provider, history } = this.round;
    const login = `login-${history.nextId()}`;
    const usesPackage = setup.packageClients && PACKAGE_PLACES.includes(at);
    const rooms = setup.handlers === "rust" && !setup.tokens ? [team, `user:${user}`] : [];
    if (BUSY.includes(user)) rooms.push(DOCS[at % DOCS.length], ...(setup.presence ? DOCS.map((room) => `presence:${room}`) : []));
    const transports = TRANSPORTS[setup.transports] ?? Object.values(TRANSPORTS)[at % 3];
    // An expiry gives a new connection to a client that is not served, and so hides that. Every second token outlasts the round.
    return { user, team, login, usesPackage, transports, rooms, tokenUrl: provider?.tokenUrl({ user, team, login, seconds: at % 2 ? 20 - at : 86_400 }) };
  }

  async #startPython() {
    const { site, setup } = this.round;
    const clients = Object.entries(PYTHON).map(([user, team]) => {
      const tab = new PythonTab(this.round, this.#profile(user, team), (line) => running.child.stdin.write(line));
      this.tabs.push(tab);
      return { tab: tab.name, url: `${this.#nextUrl()}?user=${user}&team=${team}`, transports: tab.profile.transports, token_url: tab.profile.tokenUrl, uses_helper: tab.usesHelper };
    });
    const env = { NAMESPACE: setup.namespace, CLIENTS: JSON.stringify(clients), PYTHONPATH: path("../docs/examples") };
    const running = site.run("python", () => new Process(path(".venv/bin/python"), [here("clients.py")], env, { stdio: "pipe" })).process;
    createInterface(running.child.stdout).on("line", (line) => {
      const [name, event, ...args] = JSON.parse(line);
      this.named(name)[event](...args);
    });
    await site.until("the start of the clients in Python", () => running.output);
  }

  /** @param {string} name */
  named(name) {
    return this.tabs.find((tab) => tab.name === name);
  }

  /** @param {JavaScriptTab} tab */
  reload(tab) {
    tab.close();
    this.tabs[this.tabs.indexOf(tab)] = this.#open(tab.profile);
  }

  /** The user logs the tab out from elsewhere, and logs in on a new device. @param {JavaScriptTab} tab */
  logOut(tab) {
    const { backend, provider } = this.round;
    if (this.#lost.length >= MAX_LOST_DEVICES || backend.isBusy) return;
    const { user, team, login } = tab.profile;
    const at = this.tabs.indexOf(tab);
    tab.record("logout");
    this.#lost.push(tab);
    provider.logOut(login);
    backend.logOut(user, login);
    this.tabs[at] = this.#open(this.#profile(user, team, at));
  }

  closeLostDevices() {
    for (const tab of this.#lost.splice(0)) tab.close();
  }

  /** A user comes and leaves at once, so that the application's handlers run during each fault. Resolves when the user has gone. */
  async visit(url = this.#nextUrl(), token) {
    const query = { user: "visitor", team: "visitors" };
    token ??= await this.round.provider?.issue({ ...query, seconds: 600 });
    const client = io(url + this.round.setup.namespace, { forceNew: true, reconnection: false, transports: ["websocket"], query, auth: { token } });
    await new Promise((resolve) => client.on("connect", resolve).on("connect_error", resolve).io.on("close", resolve));
    client.close();
  }
}
