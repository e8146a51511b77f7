// Stops `npm test` with one line if the node is not built. Otherwise each test would fail by itself.

import { existsSync } from "node:fs";
import { FLOTILLA } from "./cluster.mjs";

if (!process.env.FLOTILLA_BIN && !existsSync(FLOTILLA)) {
  console.error("These tests need a node. In the root folder, first run: make quick-programs");
  process.exit(1);
}
