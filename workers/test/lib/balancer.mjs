// One address for the workers of several nodes, as a Service of Kubernetes is.

import { once } from "node:events";
import { createConnection, createServer } from "node:net";
import { pipeline } from "node:stream";

/** Passes each connection to the node that `chooseNode` returns. Workers take the result in place of a node. */
export async function balancer(t, chooseNode) {
  const server = createServer({ noDelay: true }, (worker) => {
    const [host, port] = chooseNode().addresses.gateway.split(":");
    pipeline(worker, createConnection({ host, port: Number(port), noDelay: true }), worker, () => {});
  }).listen(0, "127.0.0.1");
  t.after(() => server.close());
  await once(server, "listening");
  return { workersUrl: `ws://127.0.0.1:${server.address().port}` };
}
