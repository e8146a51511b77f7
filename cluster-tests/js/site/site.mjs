// The site that `make site` has built.

import { readdirSync } from "node:fs";
import { join, resolve } from "node:path";
import { fileURLToPath } from "node:url";

export const SITE = resolve(process.env.FLOTILLA_SITE ?? fileURLToPath(new URL("../../../target/site", import.meta.url)));

/** All files, by their paths in the site. */
export const FILES = readdirSync(SITE, { recursive: true, withFileTypes: true })
  .filter((entry) => entry.isFile())
  .map((entry) => join(entry.parentPath ?? entry.path, entry.name).slice(SITE.length + 1));

/** The pages of mdBook. `toc.html` is its navigation for browsers without JavaScript. */
export const MANUAL = FILES.filter((file) => file.endsWith(".html") && !file.startsWith("rustdoc/") && file !== "toc.html");
