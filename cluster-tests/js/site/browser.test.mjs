// The site in Chromium, opened from its files.

import assert from "node:assert/strict";
import { join } from "node:path";
import { test } from "node:test";
import { pathToFileURL } from "node:url";
import { openBrowser } from "../../../workers/test/lib/pages.mjs";
import { until } from "../lib/until.mjs";
import { MANUAL, SITE } from "./site.mjs";

const PHONE = { viewport: { width: 375, height: 667 } };
const open = openBrowser();

/** @param {string} file */
const address = (file) => pathToFileURL(join(SITE, file)).href;

/**
 * Types the query into the open search, and returns the link to the first result in this file.
 * @param {object} page of Playwright
 * @param {string} query
 * @param {string} file
 */
async function search(page, query, file) {
  await page.locator("#mdbook-searchbar").fill(query);
  await page.locator("#mdbook-searchresults-header", { hasText: `'${query}'` }).waitFor();
  const links = page.locator(`#mdbook-searchresults a[href^="${file}?"]`);
  assert.ok((await links.count()) > 0, `${query} is not found in ${file}: ${await page.innerText("#mdbook-searchresults")}`);
  return links.first();
}

/** @param {import("node:test").TestContext} t */
async function openSearch(t) {
  const page = await (await open(t)).newPage();
  await page.goto(address("index.html"));
  await page.locator("#mdbook-search-toggle").click();
  return page;
}

test("the search finds settings, metrics, error codes and types, also by a part of the name", async (t) => {
  const page = await openSearch(t);
  await search(page, "gateway.placement", "docs/reference/configuration.html");
  await search(page, "max_data_bytes", "docs/reference/configuration.html");
  await search(page, "flotilla_connections_closed_total", "docs/reference/metrics.html");
  await search(page, "connections_closed", "docs/reference/metrics.html");
  await search(page, "BadToken", "docs/operations/troubleshooting.html");
  await search(page, "TooManyRevocations", "docs/http-api.html");
  await search(page, "FullConfig", "docs/rust-api.html");
  await search(page, "load balancer", "docs/operations/load-balancing.html");
});

/** Words that readers know from other servers, and the page that explains each. */
const USUAL_TERMS = {
  authentication: "guides/token-authentication",
  backpressure: "reference/configuration",
  backup: "operations/cluster-management",
  benchmark: "getting-started/comparison-with-alternatives",
  configuration: "reference/configuration",
  "environment variables": "concepts/workers",
  failover: "concepts/how-it-works",
  "graceful shutdown": "operations/cluster-management",
  "health check": "operations/cluster-management",
  "high availability": "operations/cluster-management",
  "horizontal scaling": "concepts/how-it-works",
  "key rotation": "guides/token-authentication",
  liveness: "operations/cluster-management",
  "message ordering": "concepts/delivery-guarantees",
  monitoring: "operations/runbook",
  "rate limiting": "reference/configuration",
  retry: "reference/http-api",
  "rolling upgrade": "operations/upgrading",
  "sticky sessions": "operations/load-balancing",
  "zero downtime": "guides/zero-downtime-deploys",
};

test("the search finds each topic by its usual name", async (t) => {
  const page = await openSearch(t);
  for (const [term, name] of Object.entries(USUAL_TERMS)) await search(page, term, `docs/${name}.html`);
});

test("a result of the search shows its row of a long table", async (t) => {
  const page = await openSearch(t);
  await (await search(page, "gateway.max_data_bytes", "docs/reference/configuration.html")).click();
  await page.waitForURL(/configuration\.html/);
  const box = () => page.locator("main td mark").first().boundingBox();
  const isOnScreen = ({ y }) => y > 0 && y < page.viewportSize().height;
  await until("the row on the screen", async () => isOnScreen(await box()), box);
});

test("links lead from the Rust guide to rustdoc, and back", async (t) => {
  const page = await (await open(t)).newPage();
  await page.goto(address("docs/getting-started/rust.html"));
  await page.getByRole("link", { name: "Open rustdoc" }).click();
  await page.waitForURL(address("rustdoc/flotilla/index.html"));
  await page.getByRole("link", { name: "Back to the manual" }).click();
  await page.waitForURL(address("docs/getting-started/rust.html"));
});

test("each page fits a phone, has no button that runs code, and loads without an error", async (t) => {
  const page = await (await open(t, PHONE)).newPage();
  const faults = [];
  page.on("pageerror", (error) => faults.push(`${page.url()}: ${error.message}`));
  page.on("request", (request) => /^https?:/.test(request.url()) && faults.push(`${page.url()} loads ${request.url()}`));
  for (const file of [...MANUAL, "rustdoc/flotilla/index.html", "rustdoc/flotilla/server/struct.Io.html"]) {
    await page.goto(address(file));
    // mdBook's content scrolls by itself, so the document alone would never be too wide.
    const width = await page.evaluate(async () => {
      await document.fonts.ready;
      return Math.max(...[...document.querySelectorAll("html, #mdbook-content")].map((box) => box.scrollWidth));
    });
    if (width > PHONE.viewport.width) faults.push(`${file} is ${width} px wide`);
    if ((await page.locator(".play-button").count()) > 0) faults.push(`${file} offers to run code`);
  }
  assert.deepEqual(faults, []);
});
