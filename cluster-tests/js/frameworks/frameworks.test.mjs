// Frameworks that create the Socket.IO server themselves run below `flotilla try` without a warning. Their users cannot
// change that server's options or classes, so no startup check may reject them.

import assert from "node:assert/strict";
import { copyFileSync, mkdtempSync, rmSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { ask, connect, next } from "../../../workers/test/lib/clients.mjs";
import { FLOTILLA, PATIENT, Process, path } from "../../../workers/test/lib/cluster.mjs";
import { portReserver } from "../../../workers/test/lib/ports.mjs";

/** The directory of prepare.sh. */
const { FLOTILLA_FRAMEWORKS = path("../target/frameworks-test") } = process.env;
/** Python compiles NiceGUI at its first start. */
const START_TIMEOUT_MS = 300_000;
/** The texts of the nodes and of both worker packages. */
const WARNING = /FlotillaWarning|\bWARN(ING)?\b|Traceback/;

/**
 * Runs an application of `apps/` in a new project.
 * @param {import("node:test").TestContext} t
 * @param {string} interpreter
 * @param {string} app
 */
async function startTrial(t, interpreter, app) {
  const project = mkdtempSync(join(FLOTILLA_FRAMEWORKS, "project-"));
  copyFileSync(join(import.meta.dirname, "apps", app), join(project, app));
  const reserve = await portReserver(t);
  const settings = { ...PATIENT };
  for (const name of ["listen", "admin", "gateway", "push"])
    settings[`${name}.address`] = `127.0.0.1:${await reserve()}`;
  const env = { PATH: `${FLOTILLA_FRAMEWORKS}/.venv/bin:${process.env.PATH}`, PORT: await reserve() };
  for (const [key, value] of Object.entries(settings)) env[`FLOTILLA_${key.toUpperCase().replace(".", "__")}`] = value;

  const trial = new Process(FLOTILLA, ["try", interpreter, app], env, { cwd: project, detached: true });
  t.after(async () => {
    await trial.stop("SIGTERM");
    rmSync(project, { recursive: true });
  });
  await trial.until("the greeting", () => trial.output.includes("kill -9"), START_TIMEOUT_MS);
  return { trial, url: `http://${settings["listen.address"]}` };
}

test("a client of Sails calls a route and gets a broadcast", async (t) => {
  const { trial, url } = await startTrial(t, "node", "sails-app.cjs");
  const client = await connect(t, url, {
    transports: ["websocket"],
    query: { __sails_io_sdk_version: "1.2.1" },
    extraHeaders: { origin: "http://shop.example" },
  });
  const [response, greeting] = await Promise.all([ask(client, "get", { url: "/greet" }), next(client, "greeting")]);
  assert.deepEqual([response.statusCode, greeting], [200, "ahoy"]);
  assert.doesNotMatch(trial.output, WARNING);
});

test("a client of NiceGUI joins its page and gets a download", async (t) => {
  const { trial, url } = await startTrial(t, "python", "nicegui_app.py");
  const [, clientId] = /page of client ([\w-]+)/.exec(await (await fetch(url)).text());
  const client = await connect(t, url, { path: "/_nicegui_ws/socket.io" });
  const handshake = { client_id: clientId, tab_id: "tab", document_id: "document" };
  const [isAccepted, download] = await Promise.all([ask(client, "handshake", handshake), next(client, "download")]);
  assert.deepEqual([isAccepted, download.src], [true, Buffer.from("ahoy")]);
  assert.doesNotMatch(trial.output, WARNING);
});
