// The status page of the admin port, in Chromium. SCREENSHOTS names a folder for pictures of it.

import assert from "node:assert/strict";
import { once } from "node:events";
import http from "node:http";
import { join } from "node:path";
import { describe, test } from "node:test";
import { connect } from "../../../workers/test/lib/clients.mjs";
import { startCluster, untilWorkers } from "../../../workers/test/lib/cluster.mjs";
import { openBrowser } from "../../../workers/test/lib/pages.mjs";
import { until } from "../lib/until.mjs";

const DESKTOP = { viewport: { width: 1280, height: 800 } };
const PHONE = { viewport: { width: 320, height: 640 }, colorScheme: "dark" };
const HOSTILE = "<img src=x onerror=alert(1)>";

const urlOf = (node) => `http://${node.addresses.admin}/`;
const cardOf = (page, name) => page.locator(`.node[data-node="${name}"]`);
const verdictOf = (page) => page.getByRole("heading", { level: 1 });

function shows(locator, pattern) {
  const text = async () => (await locator.allInnerTexts()).join("\n");
  return until(`the page to show ${pattern}`, async () => pattern.test(await text()), text);
}

async function screenshot(page, name) {
  const folder = process.env.SCREENSHOTS;
  if (folder) await page.screenshot({ path: join(folder, `${name}.png`), fullPage: true });
}

/** Serves a node below `/ops`, and strips that prefix. */
async function belowPrefix(t, node) {
  const proxy = http.createServer((request, response) => {
    const [, path] = /^\/ops(?:\/|$)(.*)/.exec(request.url) ?? [];
    if (path === undefined) return response.writeHead(404).end();
    const forward = (answer) => answer.pipe(response.writeHead(answer.statusCode, answer.headers));
    http.get(urlOf(node) + path, { headers: request.headers }, forward).on("error", () => response.destroy());
  });
  await once(proxy.listen(0, "127.0.0.1"), "listening");
  t.after(() => proxy.close().closeAllConnections());
  return `http://127.0.0.1:${proxy.address().port}/ops`;
}

/** Nine nodes and 100 workers, with markup in each string. */
function largeStatus(real) {
  const names = Array.from({ length: 9 }, (_, index) => `${HOSTILE}${"long".repeat(15)}${index}`);
  const member = { address: HOSTILE, version: HOSTILE, role: "voter", state: "alive", sockets: 123_456, lag: 0 };
  const worker = { state: "alive", version: HOSTILE, sockets: 7, unhandled: 0, backlog_bytes: 0, delay_ms: 0 };
  return {
    ...real,
    node: names[0],
    leader: names[0],
    members: names.map((name) => ({ ...member, name })),
    workers: Array.from({ length: 100 }, (_, at) => ({ ...worker, name: names[0] + at, node: names[at % 9] })),
    warnings: [
      String.raw`handlers fail for "${HOSTILE}\"; flotilla leave" (9 recent events); ` +
        "flotilla watch --all --event 'new message' shows the error",
      "x".repeat(200),
    ],
  };
}

describe("the status page", () => {
  const open = openBrowser();

  /** The test fails if the script throws, or if the page breaks its own policy or asks for anything but the status. */
  async function newPage(t, options = DESKTOP) {
    const page = await (await open(t, options)).newPage();
    const faults = [];
    page.on("pageerror", (error) => faults.push(error.message));
    page.on("console", (message) => /Content Security Policy/.test(message.text()) && faults.push(message.text()));
    page.on("request", (request) => {
      const isExpected = request.isNavigationRequest() || request.url() === page.url().replace(/\/?$/, "/status");
      if (!isExpected) faults.push(request.url());
    });
    t.after(() => assert.deepEqual(faults, []));
    return page;
  }

  test("a killed node fails, its clients move, and it returns", async (t) => {
    const cluster = await startCluster(t, 3, { "cluster.lease": "4s", "raft.durability": "os" });
    const [n1, n2, n3] = cluster.nodes;
    await cluster.worker("counter.js", [n1]);
    await untilWorkers(cluster.nodes, 1);
    const options = { reconnection: true };
    const clients = await Promise.all([n1, n2, n2, n3, n3, n3].map((node) => connect(t, node.url, options)));
    // As a load balancer would.
    for (const client of clients.slice(3)) client.io.uri = n2.url;

    const page = await newPage(t);
    await page.goto(urlOf(n1));
    await shows(verdictOf(page), /^All is well$/);
    await shows(cardOf(page, "n3"), /Alive.*\b3\s+sockets/s);
    await shows(cardOf(page, "n1"), /1 worker\n.*6 sockets/s);
    await shows(cardOf(page, (await n1.status()).leader), /Leader/);
    await screenshot(page, "healthy");

    await n3.stop("SIGKILL");
    await shows(cardOf(page, "n3"), /Down.*\b0\s+sockets/s);
    await shows(cardOf(page, "n2"), /\b5\s+sockets/);
    await shows(verdictOf(page), /^2 problems/);
    await shows(page.locator("#findings code"), /^flotilla remove n3$/m);
    await screenshot(page, "killed");

    await cluster.resume(n3);
    await shows(cardOf(page, "n3"), /Alive/);
    await shows(page.locator("#changes"), /n3 is back.*n3 is down/s);
    await page.locator("#chart").getByText("n3 lost").first().waitFor();
    assert.equal(await page.locator("#chart .band").count(), 3);
    await screenshot(page, "returned");

    await n1.stop("SIGKILL");
    await shows(page.locator("#findings"), RegExp(`admin ports: n2 at ${RegExp.escape(n2.addresses.admin)}`));
  });

  for (const isLeaderDown of [true, false]) {
    test(`without a quorum, ${isLeaderDown ? "a follower" : "the last leader"} names no leader and no live figure`, async (t) => {
      const cluster = await startCluster(t, 3, { "cluster.lease": "4s" });
      const { leader } = await cluster.nodes[0].status();
      const own = cluster.nodes.find(({ settings }) => (settings["node.name"] === leader) !== isLeaderDown);
      const others = cluster.nodes.filter((node) => node !== own);
      const worker = await cluster.worker("counter.js", [own]);
      await untilWorkers(cluster.nodes, 1);
      await connect(t, others[0].url);
      const page = await newPage(t);
      await page.goto(urlOf(own));
      await shows(page.locator("#totals"), /Sockets\s+1\b/);
      await worker.stop("SIGKILL");
      await shows(page.locator("#findings"), /crashed or lost its connection.*look for the error in the worker's log/s);
      await shows(page.locator("#totals"), /Workers\s+0$/);
      await shows(page.locator("#changes"), /The worker .* has disconnected/);

      await Promise.all(others.map((node) => node.stop("SIGKILL")));
      await shows(verdictOf(page), /^The service is down$/);
      await shows(
        page.locator(".finding:not(.minor)"),
        /^Problem\s+the service is down .*\s+Start 1 of these nodes.*$/,
      );
      await shows(page.locator("#totals"), /Sockets\s+0 at n\d/);
      await shows(cardOf(page, own.settings["node.name"]), /\b0\s+sockets/);
      for (const { settings } of others) await shows(cardOf(page, settings["node.name"]), /–\s+sockets/);
      await page.locator("#quorum-help").waitFor();
      await page.locator("#chart .gap").waitFor();
      assert.doesNotMatch(
        await page.locator("#summary, #nodes, #source").allInnerTexts().then(String),
        /Live|Leader|leader is/,
      );
      const { leader: named, members } = await own.status();
      assert.deepEqual([named, members.map(({ role }) => role)], [null, ["voter", "voter", "voter"]]);
      assert.equal((await fetch(`${urlOf(own)}/status`)).status, 200, "nginx can send two slashes");
      await screenshot(page, "no-quorum");
    });
  }

  test("while its own node hangs or is dead, it shows no figures, and then it recovers", async (t) => {
    const cluster = await startCluster(t, 1, { "raft.durability": "os" });
    const [node] = cluster.nodes;
    const page = await newPage(t);
    const recovers = () => shows(cardOf(page, "n1"), /Alive.*\b0\s+sockets/s);
    async function showsNoFigures(verdict) {
      await shows(verdictOf(page), verdict);
      assert.match(await cardOf(page, "n1").innerText(), /Unknown.*–\s+sockets/s);
      assert.doesNotMatch(await page.locator("body").innerText(), /Live|Alive|Leader|Nodes up|Warning/);
    }
    await page.goto(urlOf(node));
    await recovers();

    node.child.kill("SIGSTOP");
    await showsNoFigures(/^No response from n1$/);
    await screenshot(page, "no-response");
    node.child.kill("SIGCONT");
    await recovers();

    // A tab returns after an hour, in which none of its timers has run.
    node.child.kill("SIGSTOP");
    const verdictAtReturn = await page.evaluate(() => {
      const realNow = Date.now;
      Date.now = () => realNow() + 3_600_000;
      document.dispatchEvent(new Event("visibilitychange"));
      return document.querySelector("h1").textContent;
    });
    assert.match(verdictAtReturn, /^(Waiting for|No response from) n1$/);
    await showsNoFigures(/^No response from n1$/);
    node.child.kill("SIGCONT");
    await recovers();

    await node.stop("SIGKILL");
    await showsNoFigures(/^No response from n1$/);
    await cluster.resume(node, { "admin.address": node.addresses.admin });
    await recovers();
  });

  test("it needs no admin token, works below a prefix, and counts warnings", async (t) => {
    const cluster = await startCluster(t, 1, { "admin.token": "a-token-of-an-operator" });
    const url = await belowPrefix(t, cluster.nodes[0]);
    const page = await newPage(t);
    for (const end of ["", "/"]) {
      await page.goto(url + end);
      await shows(verdictOf(page), /^1 warning needs attention$/);
      await shows(page.locator("#findings"), /no worker is connected/);
    }
  });

  test("markup in names stays text, and nine nodes with 100 workers fit on a phone", async (t) => {
    const [node] = (await startCluster(t, 1)).nodes;
    const page = await newPage(t, PHONE);
    const json = largeStatus(await node.status());
    await page.route("**/status", (route) => route.fulfill({ json }));
    await page.goto(urlOf(node));
    await page.getByText("Details of 100 workers").click();
    assert.equal(await page.locator(".node").count(), 9);
    assert.equal(await page.locator(".tile").count(), 100);
    assert.equal(await page.locator("tbody tr").count(), 100);
    assert.equal(await page.locator("img").count(), 0);
    assert.deepEqual(await page.locator(".finding p").allTextContents(), json.warnings);
    // A client must not be able to advise a command.
    assert.deepEqual(await page.locator(".finding code").allTextContents(), [
      "flotilla watch --all --event 'new message'",
    ]);
    const overflowing = await page.evaluate(() =>
      [...document.querySelectorAll("html, #summary, .node, .panel")]
        .filter((element) => element.scrollWidth > element.clientWidth)
        .map((element) => element.id || element.className || element.tagName),
    );
    assert.deepEqual(overflowing, []);
    await screenshot(page, "hostile-phone");
  });
});
