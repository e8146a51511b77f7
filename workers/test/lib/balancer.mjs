// One address for the workers of several nodes, as a Service of Kubernetes is.

import { startProxy } from "./proxy.mjs";

/** Passes each connection to the node that `chooseNode` returns. Workers take the result in place of a node. */
export async function balancer(t, chooseNode) {
  const { address } = await startProxy(t, () => chooseNode().addresses.gateway);
  return { workersUrl: `ws://${address}` };
}
