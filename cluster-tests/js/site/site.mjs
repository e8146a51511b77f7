// The site that `make site` has built.

import { readFileSync, readdirSync } from "node:fs";
import { join, resolve } from "node:path";
import { fileURLToPath } from "node:url";

export const SITE = resolve(process.env.FLOTILLA_SITE ?? fileURLToPath(new URL("../../../target/site", import.meta.url)));

/** All files, by their paths in the site. */
export const FILES = readdirSync(SITE, { recursive: true, withFileTypes: true })
  .filter((entry) => entry.isFile())
  .map((entry) => join(entry.parentPath ?? entry.path, entry.name).slice(SITE.length + 1));

const OWN_PAGES = FILES.filter((file) => file.endsWith(".html") && !file.startsWith("rustdoc/"));

/** The files that only forward old addresses. */
export const STUBS = OWN_PAGES.filter((file) => readFileSync(join(SITE, file), "utf8").includes("<title>Moved</title>"));

/** The pages of mdBook. `toc.html` is its navigation for browsers without JavaScript. */
export const MANUAL = OWN_PAGES.filter((file) => file !== "toc.html" && !STUBS.includes(file));
