// Two Node.js programs never share a cluster, but copies and versions of one program do.

import assert from "node:assert/strict";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { after, test } from "node:test";
import { readOptions } from "../../node/lib/options.js";
import { path, startCluster, untilWorkers, within } from "../lib/cluster.mjs";

const root = mkdtempSync(join(tmpdir(), "flotilla-programs-"));
after(() => rmSync(root, { recursive: true }));

/** @type {(name: string, text?: string) => string} */
function write(name, text = "") {
  mkdirSync(dirname(join(root, name)), { recursive: true });
  writeFileSync(join(root, name), text);
  return join(root, name);
}

for (const folder of ["shop", "next-release"]) write(`${folder}/package.json`, '{"name": "shop"}');
write("blog/package.json", '{"name": "blog"}');

/** The options of a process with this main script. */
function optionsOf(script, variables = {}, options = {}) {
  const { argv, env } = process;
  process.argv = [argv[0], script];
  process.env = variables;
  try {
    return readOptions(options);
  } finally {
    process.argv = argv;
    process.env = env;
  }
}

const programOf = (name, ...rest) => optionsOf(write(name), ...rest).program;

test("the default handover is reconnect, also without register", () => assert.equal(optionsOf().handover, "reconnect"));

test("copies, builds and releases of a program have one name", () => {
  const files = ["shop/index.js", "next-release/index.js", "shop/src/index.ts", "shop/dist/index.3fa85f64.mjs"];
  const names = [...files, "shop/releases/20270105/index.js"].map((file) => programOf(file));
  names.push(optionsOf(join(root, "shop")).program, optionsOf(join(root, "shop/index")).program);
  names.push(programOf("node_modules/pm2/lib/ProcessContainerFork.js", { pm_exec_path: join(root, files[0]) }));
  assert.deepEqual(new Set(names), new Set(["shop:index.js"]));
});

test("other programs have other names, of at most 64 bytes", () => {
  const long = ["chat", "staff"].map((folder) => `shop/${folder}/${"ü".repeat(70)}/index.js`);
  const files = ["shop/index.js", "shop/staff.js", "shop/staff/index.js", "blog/index.js", "chat.js", ...long];
  const names = files.map((file) => programOf(file));
  assert.equal(new Set(names).size, files.length);
  for (const name of names) assert.ok(Buffer.byteLength(name) <= 64, name);
});

test("the user's word replaces the guess, and an unknown program has no name", () => {
  assert.equal(programOf("shop/new.js", { FLOTILLA_PROGRAM: "old.js" }), "old.js");
  assert.equal(programOf("shop/new.js", { FLOTILLA_PROGRAM: "" }), undefined);
  assert.equal(programOf("shop/new.js", { FLOTILLA_APPLICATION: "shop" }), undefined);
  assert.equal(programOf("shop/new.js", {}, { application: "shop" }), undefined);
  assert.equal(programOf("shop/node_modules/next/start.js"), undefined);
  assert.equal(optionsOf(undefined).program, undefined);
});

test("a cluster refuses a second program of a package, and takes another release of the first", async (t) => {
  const cluster = await startCluster(t, 1);
  const env = { NODE_OPTIONS: `--require "${path("node/register.js")}"`, NODE_PATH: path("node_modules") };
  const start = (name) =>
    cluster.spawn(write(name, 'require("socket.io")(0).on("connection", () => {});'), cluster.nodes, {
      ...env,
      FLOTILLA_PROGRAM: undefined,
    });
  start("shop/chat.js");
  start("next-release/chat.js");
  await untilWorkers(cluster.nodes, 2);
  const staff = start("shop/staff.js");
  assert.equal(await within("the end", staff.ended, () => staff.output), 1);
  assert.match(staff.output, /refused the program "staff.js".*"chat.js".*cluster of its own.*FLOTILLA_PROGRAM/);
});
