// Reads the types of installed packages.

import { readFileSync } from "node:fs";
import { path } from "./cluster.mjs";

/** The public names of classes or interfaces, from the types of the installed version. */
export function declared(file, ...types) {
  const text = readFileSync(path(`node_modules/${file}.d.ts`), "utf8");
  return types.flatMap((type) => {
    const [body] = new RegExp(`^[a-z ]*(class|interface) ${type}\\b[^]*?^}`, "m").exec(text);
    return Array.from(body.matchAll(/^ {4}(?:abstract )?(?:readonly |get )?([a-z]\w*)[?:(<]/gm), ([, name]) => name);
  });
}
