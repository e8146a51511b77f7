// Takes the configurations of nodes and balancers from the manual and from `flotilla init`, and gives them the ports of a test.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { FLOTILLA, path } from "./cluster.mjs";

export const { HAPROXY = "/usr/sbin/haproxy", NGINX = "/usr/sbin/nginx" } = process.env;

const BALANCER = readFileSync(path("../docs/operations/load-balancing.md"), "utf8");

function find(text, pattern) {
  const found = pattern.exec(text);
  assert.ok(found, `the manual no longer has ${pattern}`);
  return found[1];
}

/** @param {string} heading of docs/operations/load-balancing.md */
export function codeBlocks(heading) {
  const section = find(BALANCER, new RegExp(`^## ${heading}$(.*?)^## `, "ms"));
  return [...section.matchAll(/^```\w*\n(.*?)^```/gms)].map(([, code]) => code);
}

/** The file of a hand-written set-up for production. The caller must override the names and the addresses. */
export const nodeConfig = () => readFileSync(new URL("hand-written.toml", import.meta.url), "utf8");

/** The variables of that set-up's workers, without the nodes' addresses. */
export const workerEnvironment = () => ({ NODE_ENV: "production", FLOTILLA_APPLICATION: "chat" });

/** Repeats each line for the first server once for each node, and removes the lines for the other servers. */
function withServers(config, nodes) {
  const PORTS = { 3001: "listen", 4001: "admin" };
  const lineFor = (line, { id, addresses }) =>
    line
      .replace(/server \S+ 10\./, `server ${id} 10.`)
      .replace(/10\.0\.0\.1|\b[34]001\b/g, (found) =>
        PORTS[found] ? addresses[PORTS[found]].split(":")[1] : "127.0.0.1",
      );
  const result = config
    .replace(/^ *server .*10\.0\.0\.[23]:3001.*\n/gm, "")
    .replace(/^ *server .*10\.0\.0\.1:3001.*\n/gm, (line) => nodes.map((node) => lineFor(line, node)).join(""));
  assert.doesNotMatch(result, /10\.0\.0\.|\bport 4001\b/, "an address of the manual is left");
  return result;
}

/** The file of `flotilla init`, without the change of the user and the HTTP API. @param {string} backend */
function initHaproxy(backend) {
  const cwd = mkdtempSync(join(tmpdir(), "flotilla-init-"));
  const flags = [`--backend=${backend}`, "--nodes=10.0.0.1,10.0.0.2,10.0.0.3", "--domain=chat.example.com"];
  execFileSync(FLOTILLA, ["init", "--app-on=all", ...flags], { cwd });
  const config = readFileSync(join(cwd, "flotilla/haproxy.cfg"), "utf8");
  rmSync(cwd, { recursive: true });
  return config.replace(/^listen push\n( .*\n)*|^ +(user|group) .*\n/gm, "");
}

/** @param {"production" | "rust" | "tcp" | "http"} variant @param {string} address */
export function haproxyConfig(variant, nodes, address) {
  const [tcp, httpDefaults] = codeBlocks("HAProxy");
  const variants = {
    production: () => initHaproxy("node").replace(/^backend pages\n( .*\n)*|^ +default_backend .*\n/gm, ""),
    rust: () => initHaproxy("rust"),
    tcp: () => tcp,
    http: () => httpDefaults + find(tcp, /^(listen .*)/ms),
  };
  const config = variants[variant]();
  assert.equal(config.match(/^ *bind /gm).length, 1, "HAProxy must listen at one address");
  return withServers(config.replace(/^( *bind) .*/m, `$1 ${address}`), nodes);
}

/** For one process, which writes only into `directory`. @param {string} address @param {string} directory */
export function nginxConfig(nodes, address, directory) {
  const site = readFileSync(path("../docs/examples/nginx.conf"), "utf8");
  assert.equal(site.match(/^ *listen /gm).length, 1, "nginx must listen at one address");
  const folders = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
  return [
    `daemon off; master_process off; pid ${directory}/nginx.pid; error_log stderr warn; events {}`,
    "http {",
    "access_log off;",
    ...folders.map((name) => `${name}_temp_path ${directory}/nginx-${name};`),
    withServers(site.replace(/^( *listen) .*/m, `$1 ${address};`), nodes),
    "}",
  ].join("\n");
}
