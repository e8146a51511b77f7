// `make example-node` in a browser.

import assert from "node:assert/strict";
import { test } from "node:test";
import { FLOTILLA, Process, path } from "../lib/cluster.mjs";
import { launch } from "../lib/pages.mjs";

test("two pages keep talking when both processes of the chat are stopped", async (t) => {
  const example = new Process(process.execPath, [path("example/run.mjs")], { PORT: "0", FLOTILLA_BIN: FLOTILLA });
  t.after(() => example.stop("SIGINT"));
  const browser = await launch();
  t.after(() => browser.close());
  const pids = () => [...example.output.matchAll(/kill -9 (\d+)/g)].map((match) => Number(match[1]));
  await example.until("two processes", () => pids().length === 2);

  const type = async (page, text) => {
    await page.fill("input", text);
    await page.press("input", "Enter");
  };
  const enter = async (name) => {
    const page = await browser.newPage();
    await page.goto(/http:\S+/.exec(example.output)[0]);
    await type(page, name);
    await page.getByText(`${name} joined`).waitFor();
    return page;
  };
  const ann = await enter("ann");
  const bob = await enter("bob");
  for (const [index, signal] of ["SIGTERM", "SIGKILL"].entries()) {
    process.kill(pids()[index], signal);
    await type(ann, `after ${signal}`);
    await bob.getByText(`message ${index + 1},`).waitFor();
  }
  for (const page of [ann, bob]) assert.match(await page.textContent("#status"), /Disconnects so far: 0/);
  assert.equal(await bob.getByText(/joined|left/).count(), 1);
  assert.equal(await example.stop("SIGINT"), 0);
});
