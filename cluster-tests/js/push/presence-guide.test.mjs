// docs/guides/presence.md and docs/guides/webhooks.md, as a newcomer follows them, with `flotilla dev` and on three nodes. Only the ports and the timeouts differ.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { createHmac, randomBytes } from "node:crypto";
import { existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { describe, test } from "node:test";
import { isDeepStrictEqual, promisify } from "node:util";
import { FLOTILLA, Process, path } from "../../../workers/test/lib/cluster.mjs";
import { openBrowser } from "../../../workers/test/lib/pages.mjs";
import { reservedPort } from "../../../workers/test/lib/ports.mjs";
import { until } from "../lib/until.mjs";
import { ok, open as openClient, tokenFor } from "./push.mjs";

function blocks(page, language) {
  const found = readFileSync(path(`../docs/${page}.md`), "utf8").matchAll(new RegExp(`^\`\`\`${language}\\n(.*?)^\`\`\``, "gms"));
  return [...found].map(([, text]) => text);
}

const [SETTINGS] = blocks("guides/webhooks", "toml");
/** The page's commands carry no key. */
const PRODUCTION = blocks("reference/http-api", "toml")[0].replace(/^keys_file = .*$/m, "");
const [START_NODE, START_BACKEND, PRINT_PAGES, RESET] = blocks("guides/webhooks", "sh");
const ASK_FOR_FRIENDS = blocks("guides/presence", "sh")[0];
const example = (file) => readFileSync(path(`../docs/examples/${file}`), "utf8");
const BACKEND = example("backend.php");
const [MAIL] = blocks("guides/webhooks", "php");
const [ONLINE] = blocks("guides/presence", "php");
const [PUSH] = /^.*?^}\n/ms.exec(blocks("reference/http-api", "php")[0]);
const [SAMPLE_SECRET] = /whsec_\w+/.exec(SETTINGS);
/** Replaces the sample in production. */
const SECRET = `whsec_${randomBytes(32).toString("hex")}`;
const OTHER_SECRET = `whsec_${"A".repeat(32)}`;

/** The long times keep a busy machine from looking like a failure. */
const CALM = { "cluster.lease": "20s", "raft.propose_timeout": "30s", "raft.durability": "memory", "webhook.timeout": "30s",
  "raft.election_timeout_min": "1s", "raft.election_timeout_max": "2s" };

const IMPORTS = { "@flotilla/client": "/dist/index.js", "socket.io-client": "/node_modules/socket.io-client/dist/socket.io.esm.min.js" };

/** Serves `index.html` with the client package, in place of Vite. */
function servePage(cwd) {
  return createServer(({ url }, response) => {
    const isPage = url === "/";
    const file = isPage ? join(cwd, "index.html") : path(`client${url}`);
    if (!existsSync(file)) return response.writeHead(404).end();
    response.setHeader("content-type", isPage ? "text/html; charset=utf-8" : "text/javascript");
    if (isPage) response.write(`<script type="importmap">${JSON.stringify({ imports: IMPORTS })}</script>`);
    response.end(readFileSync(file));
  }).listen(0, "127.0.0.1");
}

/** The reader's folder, with the nodes and the backend that run there. */
class Folder {
  cwd = mkdtempSync(join(tmpdir(), "flotilla-presence-"));
  nodes = [];
  #processes = [];
  #site = servePage(this.cwd);
  /** The addresses of the page, and those that take their places. */
  #addresses = new Map();
  #secret = SAMPLE_SECRET;
  #test;

  constructor(t) {
    this.#test = t;
    t.after(async () => {
      this.#site.close().closeAllConnections();
      await Promise.all(this.#processes.map((running) => running.stop("SIGKILL")));
      rmSync(this.cwd, { recursive: true });
    });
  }

  async #chooseBackendAddress() {
    this.backend = `127.0.0.1:${await reservedPort(this.#test)}`;
    this.#addresses.set("127.0.0.1:8000", this.backend).set('"127.0.0.1", 8000', `"127.0.0.1", ${this.backend.split(":")[1]}`);
  }

  /** @param {string[]} args */
  #startNode(args) {
    const env = { FLOTILLA_SOCKETIO__CLIENT_DIR: path("../node/web/node_modules/socket.io-client/dist") };
    const node = new Process(FLOTILLA, args, env, { cwd: this.cwd });
    this.#processes.push(node);
    return node;
  }

  async startDevNode(settings = SETTINGS) {
    await this.#chooseBackendAddress();
    this.write("presence.toml", settings);
    const ports = ["listen", "admin", "push"].map((port) => `--set=${port}.address=127.0.0.1:0`);
    const node = this.#startNode([...START_NODE.trim().split(" ").slice(1), ...ports]);
    await node.until("the message that it is ready", () => node.output.includes("ready for development"));
    const { listen, push } = JSON.parse(readFileSync(join(this.cwd, ".flotilla/addresses.json"), "utf8"));
    this.#addresses.set("127.0.0.1:3001", listen).set("127.0.0.1:7001", push);
  }

  async startNodes(settings) {
    await this.#chooseBackendAddress();
    this.#secret = SECRET;
    this.write("token-secret", "the-secret-that-signs-the-tokens");
    const config = this.write("presence.toml", `apps = ["push"]\n${PRODUCTION}${SETTINGS}`);
    for (const name of ["n1", "n2", "n3"]) {
      const ports = Object.fromEntries(["listen", "admin", "push", "cluster"].map((port) => [`${port}.address`, "127.0.0.1:0"]));
      const seeds = this.nodes.length > 0 && { "cluster.seeds": this.nodes[0].addresses.cluster };
      const all = { ...ports, ...seeds, ...CALM, ...settings, "node.name": name, data_dir: join(this.cwd, name) };
      const node = this.#startNode(["--config", config, ...Object.entries(all).map(([key, value]) => `--set=${key}=${value}`)]);
      const file = join(all.data_dir, "addresses.json");
      await node.until("the addresses", () => existsSync(file));
      const addresses = JSON.parse(readFileSync(file, "utf8"));
      const status = async () => (await fetch(`http://${addresses.admin}/status`)).json();
      await node.until("a ready node", () => status().then((it) => it.ready));
      this.nodes.push(Object.assign(node, { addresses, url: `http://${addresses.listen}` }));
    }
    this.#addresses.set("127.0.0.1:3001", this.nodes[1].addresses.listen).set("127.0.0.1:7001", this.nodes[2].addresses.push);
  }

  #local(text) {
    return [...this.#addresses].reduce((changed, [from, to]) => changed.replaceAll(from, to), text).replaceAll(SAMPLE_SECRET, this.#secret);
  }

  write(name, text) {
    writeFileSync(join(this.cwd, name), this.#local(text));
    return join(this.cwd, name);
  }

  async run(command, ...args) {
    return (await promisify(execFile)(command, args.map((it) => this.#local(it)), { cwd: this.cwd })).stdout.trim();
  }

  /** Runs the page's commands for PHP, or the same with another last line. */
  async startBackend(command) {
    const [exported, php] = START_BACKEND.trim().split("\n");
    const backend = new Process("bash", ["-c", this.#local(`cd ${this.cwd}; ${exported}; exec ${command ?? php}`)]);
    this.#processes.push(backend);
    await backend.until("the backend's port", () => this.post([], { secret: OTHER_SECRET }).catch(() => false));
    return backend;
  }

  /** Sends events of presence as a node does. Resolves to the status. */
  async post(data, { secret = this.#secret, seconds = Math.floor(Date.now() / 1000) } = {}) {
    const body = JSON.stringify({ type: "presence", data });
    const mac = createHmac("sha256", Buffer.from(secret.slice("whsec_".length), "base64")).update(`id.${seconds}.${body}`);
    const headers = { "webhook-id": "id", "webhook-timestamp": seconds, "webhook-signature": `v1,${mac.digest("base64")}` };
    const response = await fetch(`http://${this.backend}/flotilla`, { method: "POST", headers, body });
    await response.arrayBuffer();
    return response.status;
  }

  /** The first column of the result. */
  async query(sql) {
    const program = "echo json_encode((new PDO('sqlite:chat.db'))->query($argv[1])->fetchAll(PDO::FETCH_COLUMN));";
    return JSON.parse(await this.run("php", "-r", program, sql));
  }

  /** The addresses of the pages of Ann and Bob. */
  async pages() {
    this.#addresses.set("localhost:5173", `127.0.0.1:${this.#site.address().port}`);
    return (await this.run("bash", "-c", PRINT_PAGES.replace(/^npm install .*$/m, ""))).split("\n");
  }
}

const inDatabase = (folder) => folder.query("SELECT room || ' ' || user FROM members");
const DATABASE = {
  members: inDatabase,
  messages: (folder) => folder.query("SELECT text FROM messages"),
  lastSeq: async (folder) => Number(await folder.query("SELECT seq FROM progress")),
};

function readFile({ cwd }) {
  const file = join(cwd, "chat.json");
  return existsSync(file) ? JSON.parse(readFileSync(file, "utf8")) : { Members: {} };
}

const FILE = {
  members: (folder) => Object.keys(readFile(folder).Members).map((member) => member.replaceAll('"', "").replace("/ ", "")),
  messages: (folder) => Object.values(readFile(folder).Messages),
  lastSeq: (folder) => readFile(folder).Seq,
};

const BACKENDS = [
  { language: "php", file: "backend.php", ...DATABASE },
  { language: "go", file: "backend.go", ...FILE, build: ["go", "build", "backend.go"], command: "./backend" },
  { language: "python", file: "backend.py", ...DATABASE, command: "python3 backend.py" },
];

const shows = (page, id, text) => page.locator(id, { hasText: text }).waitFor();

async function visit(context, url) {
  const page = await context.newPage();
  await page.goto(url);
  await shows(page, "#online", /online: \w/);
  return page;
}

describe("the guide to presence", () => {
  const open = openBrowser();

  test("pages show who is online without a backend", async (t) => {
    const folder = new Folder(t);
    await folder.startDevNode(blocks("guides/presence", "toml")[0]);
    folder.write("index.html", blocks("guides/webhooks", "html")[0]);
    const context = await open(t);
    const pages = await Promise.all((await folder.pages()).map((address) => visit(context, address)));
    for (const page of pages) await shows(page, "#online", /^2 online: Ann, Bob$/);
  });

  test("with flotilla dev, pages, PHP and the webhook show who is online", async (t) => {
    const folder = new Folder(t);
    await folder.startDevNode();
    folder.write("index.html", blocks("guides/webhooks", "html")[0]);
    folder.write("backend.php", BACKEND);
    folder.write("push.php", PUSH);
    folder.write("online.php", ONLINE);
    await folder.startBackend();

    const context = await open(t);
    const pages = await Promise.all((await folder.pages()).map((address) => visit(context, address)));
    for (const page of pages) await shows(page, "#online", /^2 online: Ann, Bob$/);
    assert.equal(await folder.run("php", "online.php"), "Ann\nBob");
    await until("both users in both of their rooms", async () => (await inDatabase(folder)).length === 4);
  });

  for (const { language, file, members, messages, lastSeq, build, command } of BACKENDS) {
    test(`leads to a list of users, a chat and an exact table, with the backend in ${language}`, async (t) => {
      const folder = new Folder(t);
      // As during a change of the secret.
      await folder.startNodes({ "presence.grace": "1s", "webhook.secrets": `${OTHER_SECRET},${SECRET}` });
      folder.write("index.html", blocks("guides/webhooks", "html")[0]);
      folder.write(file, example(file));
      if (build) await folder.run(...build);
      const backend = await folder.startBackend(command);
      const table = async () => (await members(folder)).sort();
      async function hasUsers(...users) {
        const rows = users.flatMap((user) => [`lobby ${user}`, `user:${user} ${user}`]).sort();
        // After failures, the leader pauses for up to 30 s.
        await until(`the table to have ${users}`, async () => isDeepStrictEqual(await table(), rows), table, 90_000);
      }

      const [context, [first, second]] = [await open(t), await folder.pages()];
      const [ann, bob] = [await visit(context, first), await visit(context, second)];
      for (const page of [ann, bob]) await shows(page, "#online", /^2 online: Ann, Bob$/);
      await ann.fill("#text", "<b>Grüße</b>");
      await ann.press("#text", "Enter");
      await shows(ann, "#log", "(sent)");
      assert.equal(await ann.textContent("#log"), "Ann: <b>Grüße</b>\n(sent)\n");
      await shows(bob, "#log", "Ann: <b>Grüße</b>");
      await hasUsers(7, 8);
      const friends = JSON.parse(await folder.run("bash", "-c", ASK_FOR_FRIENDS));
      assert.deepEqual(friends.members.map(({ user, info }) => [user, info]), [["7", { name: "Ann" }], ["8", { name: "Bob" }]]);

      await backend.stop("SIGKILL");
      await bob.close();
      const token = await tokenFor(folder.nodes[0], { sub: 9, session: { name: "Cat" }, rooms: ["lobby"] });
      const cat = openClient(t, folder.nodes[0].url, { token });
      await shows(ann, "#online", /^2 online: Ann, Cat$/);
      await folder.startBackend(command);
      await hasUsers(7, 9);
      assert.deepEqual(await cat.timeout(40_000).emitWithAck("say", { no: "text" }), { error: { code: "Refused", status: 400 } });

      for (const id of ["one", "one", "two"]) assert.equal(await cat.timeout(40_000).emitWithAck("say", id, id), "ok");
      await shows(ann, "#log", /\(sent\)\nCat: one\nCat: two\n$/);
      assert.deepEqual((await messages(folder)).sort(), ["<b>Grüße</b>", "one", "two"]);

      // As after a restore: the table has a member who joins again, and one who has left.
      const seq = await lastSeq(folder);
      const joined = ["7", "ghost"].map((user, at) => ({ seq: seq + 1 + at, type: "joined", namespace: "/", room: "lobby", user }));
      assert.equal(await folder.post(joined), 200);
      assert.equal((await table()).length, 5);
      assert.equal(await folder.run("bash", "-c", RESET), "{}");
      await hasUsers(7, 9);

      const reset = (seq) => [{ seq, type: "reset", namespace: "", room: "", user: "" }];
      assert.equal(await folder.post(reset(Number.MAX_SAFE_INTEGER), { secret: OTHER_SECRET }), 401);
      assert.equal(await folder.post(reset(Number.MAX_SAFE_INTEGER), { seconds: 1_000_000_000 }), 401);
      assert.equal(await folder.post(reset(9)), 200);
      assert.equal((await table()).length, 4, "a repeat changes nothing");
      assert.equal(await folder.post(reset(Number.MAX_SAFE_INTEGER)), 200);
      assert.deepEqual(await table(), []);
    });
  }

  test("a message waits for a user who is offline, and for one in the grace period", async (t) => {
    const folder = new Folder(t);
    await folder.startNodes({ "presence.grace": "1h", "webhook.events": "say,inbox,read" });
    let patched = BACKEND;
    for (const hunk of blocks("guides/webhooks", "diff")[0].split(" …\n")) {
      const lines = hunk.replace(/^./gm, "");
      const [anchor] = /.*\n/.exec(lines);
      assert.ok(BACKEND.includes(anchor), anchor);
      patched = patched.replace(anchor, () => lines);
    }
    folder.write("backend.php", patched);
    folder.write("mail.php", MAIL);
    folder.write("push.php", PUSH);
    folder.write("send.php", `${/^.*?^}\n/ms.exec(BACKEND)[0]}require 'mail.php';\nsend_mail($argv[1], $argv[2]);\n`);
    folder.write("index.html", blocks("guides/webhooks", "html")[0].replace("</script>", () => `${blocks("guides/webhooks", "js")[0]}</script>`));
    await folder.startBackend();
    const send = (user, text) => folder.run("php", "send.php", user, text);
    const [node] = folder.nodes;

    // This client never asks, so only `joined` can bring its message.
    await send("9", "at joined");
    const mails = [];
    openClient(t, node.url, { token: await tokenFor(node, { sub: 9 }) }).on("mail", (got) => mails.push(got));
    await until("the stored message", () => mails.length > 0);
    assert.deepEqual(mails[0], { id: 1, text: "at joined" });

    const isRead = () => until("the confirmation", async () => (await folder.query("SELECT id FROM mail WHERE user = '7'")).length === 0);
    const [context, [address]] = [await open(t), await folder.pages()];
    await send("7", "while offline");
    const page = await visit(context, address);
    await send("7", "while online");
    await isRead();
    assert.equal(await page.textContent("#log"), "while offline\nwhile online\n");
    await until("Ann's joined", async () => (await inDatabase(folder)).includes("user:7 7"));

    await page.close();
    const to = { rooms: ["user:7"] };
    await until("the end of the socket", async () => (await ok(node, "sockets", { to })).total === 0);
    await send("7", "during the grace period");
    assert.equal((await ok(node, "members", { to })).total, 1);
    await shows(await visit(context, address), "#log", /^during the grace period\n$/);
    await isRead();
  });
});
