// Checks that the status and the alerts blame the faulty node, and no other.

import { execFile } from "node:child_process";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { setTimeout as delay } from "node:timers/promises";
import { path } from "../../../workers/test/lib/cluster.mjs";

const RULES = path("../deploy/alerts.yml");
const FIRING = 'ALERTS{alertstate="firing"}';
const ALERTED_METRICS = new Set(readFileSync(RULES, "utf8").match(/\b(flotilla|process)_\w+/g));

/** Longer than the `for` of each alert that a fault of the table can raise. */
const MINUTES = 8;

/** Longer than a sync of the slowest disk, so that one ends between two scrapes. */
const SCRAPE_GAP_MS = 4500;

/** These alerts say that the whole cluster fails. */
const OUTAGES = ["FlotillaNoLeader", "FlotillaNoNodes", "FlotillaNoWorkers", "FlotillaWebhookFails"];

/**
 * @param {object[]} statuses with `node`, also for a node that does not respond
 * @param {string[]} suspects the nodes that may be blamed. One of them must be, unless the list is empty
 * @returns {string[]} what is wrong
 */
export function checkStatuses(statuses, suspects) {
  const wrong = [];
  const unready = statuses.filter(({ ready }) => !ready).map(({ node }) => node);
  if (unready.length > 1 || unready.some((node) => !suspects.includes(node)))
    wrong.push(`not ready: ${unready.join(", ")}`);
  for (const { node, ready, problems = [] } of statuses) {
    const text = problems.join("; ");
    for (const [, name] of text.matchAll(/flotilla remove (n\d)/g)) {
      if (!suspects.includes(name)) wrong.push(`${node} advises removing ${name}`);
    }
    if (!ready) continue;
    const blamed = unready.length === 1 ? unready : suspects;
    if (blamed.length > 0 && !blamed.some((name) => text.includes(name)))
      wrong.push(`${node} does not name ${blamed.join(" or ")}: "${text}"`);
    if (text.includes("no quorum")) wrong.push(`${node} is ready, but says "${text}"`);
  }
  return wrong;
}

/** @param {Record<string, string>[]} alerts the labels of each @param {string[]} suspects @param {boolean} isNodeOut @returns {string[]} */
export function checkAlerts(alerts, suspects, isNodeOut) {
  const pages = alerts.filter(({ severity }) => severity === "page");
  const isFalse = ({ alertname, instance }) =>
    OUTAGES.includes(alertname) || (instance ? !suspects.includes(instance) : suspects.length === 0);
  const wrong = pages
    .filter(isFalse)
    .map(({ alertname, instance = "the cluster" }) => `${alertname} pages for ${instance}`);
  if (isNodeOut && pages.length === 0) wrong.push("a node is out of service, but no alert pages");
  if (!isNodeOut && suspects.length > 0 && !alerts.some(({ instance }) => suspects.includes(instance))) {
    wrong.push(`no alert names ${suspects.join(" or ")}`);
  }
  return wrong;
}

async function scrapeNode(node) {
  const text = await node.get("/metrics");
  const target = `job="flotilla",instance="${node.id}"`;
  const series = [...(text ?? "").matchAll(/^(\w+)(?:\{(.*)\})? (\S+)$/gm)]
    .filter(([, name]) => ALERTED_METRICS.has(name))
    .map(([, name, labels, value]) => [`${name}{${labels ? `${labels},` : ""}${target}}`, Number(value)]);
  return [...series, [`up{${target}}`, text ? 1 : 0]];
}

/** Resolves to the value of each series that the alerts read. */
export const scrape = async (nodes) => new Map((await Promise.all(nodes.map(scrapeNode))).flat());

/** The alerts that fire if the gauges stay as they are, and the counters keep their rates. */
async function firingAlerts({ nodes, directory }) {
  const began = Date.now();
  const [before, after] = await Promise.all([scrape(nodes), delay(SCRAPE_GAP_MS).then(() => scrape(nodes))]);
  const minutes = (Date.now() - began) / 60_000;
  const input = [...after].map(([series, value]) => {
    const growth = /_(total|bucket|sum|count)\{/.test(series) ? Math.max(0, value - (before.get(series) ?? value)) : 0;
    return { series, values: `${value}+${(growth / minutes).toFixed(3)}x${MINUTES}` };
  });
  return evaluate(FIRING, input, 60_000, MINUTES, directory);
}

/** The alerts that fire at any of these scrapes. @param {Map<string, number>[]} scrapes @param {number} intervalMs */
export function alertsDuring(scrapes, intervalMs, directory) {
  const names = new Set(scrapes.flatMap((values) => [...values.keys()]));
  const input = [...names].map((series) => ({ series, values: scrapes.map((it) => it.get(series) ?? "_").join(" ") }));
  return evaluate(`last_over_time(${FIRING}[1h])`, input, intervalMs, scrapes.length - 1, directory);
}

/** Resolves to the labels of each alert that `expr` gives after so many steps. */
async function evaluate(expr, input, intervalMs, steps, directory) {
  const interval = `${intervalMs}ms`;
  // promtool prints the result of a query only if it differs from the expected one.
  const query = { expr, eval_time: `${steps * intervalMs}ms`, exp_samples: [] };
  const file = join(directory, "alerts-test.json");
  writeFileSync(
    file,
    JSON.stringify({
      rule_files: [RULES],
      evaluation_interval: interval,
      tests: [{ interval, input_series: input, promql_expr_test: [query] }],
    }),
  );
  const [error, output] = await new Promise((resolve) => {
    execFile("promtool", ["test", "rules", file], (error, stdout, stderr) => resolve([error, stdout + stderr]));
  });
  const labelsOf = (text) =>
    Object.fromEntries([...text.matchAll(/(\w+)="([^"]*)"/g)].map(([, name, value]) => [name, value]));
  const alerts = (output.match(/\{__name__="ALERTS".*?\}/g) ?? []).map(labelsOf);
  if (error && alerts.length === 0) throw new Error(`promtool has failed: ${output || error.message}`);
  return alerts;
}

/**
 * Resolves to the names of the unready node and of the alerts.
 * @param {import("./site.mjs").Site} deployment @param {string[]} suspects @param {number} patience
 */
export function untilBlamed(deployment, suspects, patience) {
  let wrong;
  async function probe() {
    const statuses = await Promise.all(
      deployment.nodes.map(async (node) => ({ node: node.id, ...(await node.status()) })),
    );
    wrong = checkStatuses(statuses, suspects);
    if (wrong.length > 0) return undefined;
    const out = statuses.find(({ ready }) => !ready)?.node;
    const alerts = await firingAlerts(deployment);
    const names = [...new Set(alerts.map(({ alertname }) => alertname))];
    wrong = checkAlerts(alerts, suspects, Boolean(out));
    return wrong.length === 0 && { out, alerts: names };
  }
  return deployment.until(`the blame for ${suspects.join(" or ") || "no node"}`, probe, () => wrong, patience);
}
