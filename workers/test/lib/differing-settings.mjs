// The block that a Node.js worker prints at a node that names no written settings.

import { blockOf, findDifferences } from "../../node/lib/process/node-settings.js";

/** @type {(...args: Parameters<typeof findDifferences>) => string} */
export const differingSettings = (...args) => blockOf(findDifferences(...args));
