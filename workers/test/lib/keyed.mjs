// Starts the applications `apps/keyed.*`.

import { appendFileSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { path } from "./cluster.mjs";

const journalOf = (cluster) => join(cluster.directory, "journal");

/** The lines that the workers have written, such as "loaded <pid> <epoch>". */
export const journal = (cluster) => readFileSync(journalOf(cluster), "utf8").split("\n").slice(0, -1);

/** `kind` is "node", or a web server of `keyed.py`. The `url` of the process is its own port. */
export async function startKeyed(cluster, kind, nodes, env) {
  appendFileSync(journalOf(cluster), "");
  const file = path(`test/apps/keyed.${kind === "node" ? "js" : "py"}`);
  const worker = cluster.spawn(file, nodes, { WEB_SERVER: kind, JOURNAL: journalOf(cluster), ...env });
  const [, port] = await worker.until("a port", () => /^port (\d+)$/m.exec(worker.output));
  return Object.assign(worker, { url: `http://127.0.0.1:${port}` });
}
