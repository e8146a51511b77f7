// `listen.proxy_protocol` behind HAProxy in TCP mode.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import http from "node:http";
import https from "node:https";
import { join } from "node:path";
import { test } from "node:test";
import { Cluster } from "../../../workers/test/lib/cluster.mjs";
import { connect } from "../lib/client.mjs";
import { startBalancer } from "../lib/haproxy.mjs";
import { within } from "../lib/until.mjs";

const HANDSHAKE = "/socket.io/?EIO=4&transport=polling";
/** HAProxy connects from 127.0.0.1. */
const BEHIND_PROXY = { apps: "relay", "listen.proxy_protocol": "127.0.0.1" };

/** Starts nodes, with a certificate if `tls` is set. */
async function start(t, count, settings, tls = false) {
  const cluster = new Cluster();
  t.after(() => cluster.stop());
  if (!tls) return cluster.start(count, settings);
  const [certificate, key] = ["certificate.pem", "key.pem"].map((name) => join(cluster.directory, name));
  const subject = ["-subj", "/CN=test", "-addext", "subjectAltName=IP:127.0.0.1"];
  const files = ["-keyout", key, "-out", certificate];
  execFileSync("openssl", ["req", "-x509", "-newkey", "rsa:2048", "-nodes", ...subject, ...files], { stdio: "pipe" });
  cluster.ca = readFileSync(certificate);
  return cluster.start(count, { ...settings, "listen.tls.certificate": certificate, "listen.tls.key": key });
}

/** Starts HAProxy with these options in each `server` line. */
async function balance(t, cluster, serverOptions) {
  const nodes = cluster.nodes.map(({ url, addresses }) => ({ id: addresses.name, url }));
  const { url, stop } = await startBalancer("tcp", nodes, cluster.directory, serverOptions);
  t.after(stop);
  return cluster.ca ? url.replace("http", "https") : url;
}

/** The status of a handshake from this address, or the code of the error. */
function handshake(url, localAddress, ca) {
  const request = (ca ? https : http).get(url + HANDSHAKE, { localAddress, ca, agent: false });
  const status = ([response]) => response.resume().statusCode;
  return within(
    "a response",
    once(request, "response").then(status, ({ code }) => code),
  );
}

const lines = (node, pattern) => node.output.split("\n").filter((line) => pattern.test(line));

for (const [option, tls] of [
  ["send-proxy", false],
  ["send-proxy-v2", false],
  ["send-proxy-v2", true],
]) {
  test(`${option}${tls ? " before TLS" : ""}: clients keep their address, and health checks pass`, async (t) => {
    const cluster = await start(
      t,
      tls ? 1 : 3,
      { ...BEHIND_PROXY, "log.filter": "info,flotilla::disconnects=debug" },
      tls,
    );
    const url = await balance(t, cluster, `${option} check inter 50ms fall 1000`);
    // Without keep-alive, each request goes to the next node.
    const agent = new (tls ? https : http).Agent({ localAddress: "127.0.0.7", ca: cluster.ca });
    const options = { agent, transports: ["polling", "websocket"] };
    const client = await connect(t, { id: "HAProxy", url }, options);
    await client.until("the upgrade", () => client.transport === "websocket");
    assert.deepEqual(await client.ask("echo", "ahoy"), ["ahoy"]);
    client.close();
    const logged = (pattern) => cluster.nodes.flatMap((node) => lines(node, pattern));
    const closed = await cluster.nodes[0].until("the log of the close", () => logged(/connection closed/)[0]);
    assert.match(closed, /address=127\.0\.0\.7:[1-9]/);
    assert.deepEqual(logged(/PROXY/), []);
  });
}

test("each client has its own limits.address_rate", async (t) => {
  const url = await balance(t, await start(t, 1, { ...BEHIND_PROXY, "limits.address_rate": 1 }), "send-proxy-v2");
  const statuses = async (addresses) => new Set(await Promise.all(addresses.map((from) => handshake(url, from))));
  assert.deepEqual(await statuses(Array(20).fill("127.0.0.7")), new Set([200, 403]));
  assert.deepEqual(await statuses(["127.0.0.8", "127.0.0.9", "127.0.0.10"]), new Set([200]));
});

for (const [mistake, settings, option, tls, fix] of [
  ["a header without the setting", { apps: "relay" }, "send-proxy", false, /add it to listen\.proxy_protocol/],
  [
    "a header before TLS without the setting",
    { apps: "relay" },
    "send-proxy-v2",
    true,
    /add it to listen\.proxy_protocol/,
  ],
  ["the setting without a header", BEHIND_PROXY, "", false, /send-proxy-v2/],
]) {
  test(`${mistake} is refused, and the log names the fix, but not for each client`, async (t) => {
    const cluster = await start(t, 1, settings, tls);
    const [url, [node]] = [await balance(t, cluster, option), cluster.nodes];
    const statuses = await Promise.all(Array.from({ length: 20 }, () => handshake(url, "127.0.0.7", cluster.ca)));
    assert.ok(!statuses.includes(200), `${statuses}`);
    assert.equal(await handshake(tls ? node.url.replace("http", "https") : node.url, "127.0.0.7", cluster.ca), 200);
    await node.until("the warning", () => lines(node, fix).length > 0);
    assert.ok(lines(node, fix).length < 10, node.output);
  });
}
