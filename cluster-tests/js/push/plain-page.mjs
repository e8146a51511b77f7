// Runs the manual's code for pages without the client package.

import { readFileSync } from "node:fs";
import { path } from "../../../workers/test/lib/cluster.mjs";
import { open } from "./push.mjs";

const manual = (name) => readFileSync(path(`../docs/${name}.md`), "utf8");
const [, SECTION] = manual("guides/client-libraries").split("\n## Using only the official JavaScript client\n");
const SAMPLES = [...SECTION.matchAll(/^```js\n(.*?)^```/gms)].map(([, code]) => code);
const option = (name) => Number(new RegExp(`\`${name}: (\\d+)\``).exec(manual("guides/webhooks"))[1]);

/** The options that the manual gives to a client whose events must not be lost. */
export const RETRY_OPTIONS = { retries: option("retries"), ackTimeout: option("ackTimeout") };

/**
 * `route` returns the `Response` of `/my-token`. Without `refreshes`, the page lets its tokens expire.
 * `delays` has the milliseconds of each timer. `speed` makes the timers fire earlier.
 */
export function openPage(t, url, route, { refreshes = true, speed = 1, ...options } = {}) {
  const page = { delays: [], warnings: [] };
  const globals = {
    io: ({ auth }) => open(t, url, auth, options),
    fetch: route,
    console: { warn: (...args) => page.warnings.push(args) },
    location: { assign: (address) => (page.sentTo = address) },
    setTimeout(act, delay) {
      page.delays.push(delay);
      return setTimeout(act, delay / speed).unref();
    },
  };
  const code = SAMPLES.filter((sample) => refreshes || !sample.includes("flotilla:token")).join("");
  const exports = `{ socket, enter, lists, ${refreshes ? "renew" : ""} }`;
  return Object.assign(
    page,
    new Function(...Object.keys(globals), `${code}return ${exports};`)(...Object.values(globals)),
  );
}
