// Runs three nodes, two processes of `chat.js` and a web server for the page, until Ctrl-C. PORT is the page's port.

import { once } from "node:events";
import express from "express";
import { Cluster, path } from "../test/lib/cluster.mjs";

const cluster = new Cluster();
const interrupted = Promise.race([once(process, "SIGINT"), once(process, "SIGTERM")]);
let isStopping = false;
let visits = 0;

/** Replaces the process whenever it is stopped, as a process manager would. */
async function runChat() {
  while (!isStopping) {
    const chat = cluster.spawn(path("example/chat.js"));
    console.log(`A chat process runs. Stop it while you type: kill ${chat.pid}, or kill -9 ${chat.pid}`);
    if ((await chat.ended) === 1) throw new Error(`the chat failed:\n${chat.output}`);
  }
}

const app = express();
app.use(express.static(path("example")), express.static(path("node_modules/socket.io-client/dist")));
app.get("/node", (_request, response) => {
  const { addresses, url } = cluster.nodes[visits++ % cluster.nodes.length];
  response.json({ name: addresses.name, url });
});
const web = app.listen(Number(process.env.PORT ?? 3001), "127.0.0.1");

try {
  await once(web, "listening");
  const { port } = web.address();
  await cluster.start(3, {
    "engine.cors_origins": `http://127.0.0.1:${port},http://localhost:${port}`,
  });
  console.log(`Open http://127.0.0.1:${port}/ in two windows. Ctrl-C stops everything.`);
  await Promise.race([interrupted, runChat(), runChat()]);
} finally {
  isStopping = true;
  web.close().closeAllConnections();
  await cluster.stop();
}
