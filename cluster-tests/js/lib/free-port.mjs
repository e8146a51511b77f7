// Ports for the commands of a guide, which must know a port before its server starts.

import { createServer } from "node:net";

// Below the ports that the system gives to outgoing connections, and below those of other suites.
let nextPort = 10_000 + (process.pid % 90) * 20;

export function isFree(port) {
  const server = createServer();
  return new Promise((resolve) => {
    server.once("error", () => resolve(false));
    server.listen(port, "127.0.0.1", () => server.close(() => resolve(true)));
  });
}

export async function freePort() {
  for (;;) {
    const port = (nextPort += 1);
    if (await isFree(port)) return port;
  }
}
