// Reads FLOTILLA_PREFERRED_NODE, which selects one of the worker's addresses.
"use strict";

const { variable } = require("../options");
const { printWarning } = require("../warnings");

const ADDRESS = /^(?:\w+:\/\/)?(\[.+\]|[^:/]+)(?::(\d+))?(\/.*)?$/;

/**
 * An unknown node is no error, because `install` also sets the variable for applications with their own FLOTILLA_URL.
 * @param {URL[]} urls
 * @returns {URL | undefined} an element of `urls`
 */
function findPreferredUrl(urls) {
  const wanted = variable("FLOTILLA_PREFERRED_NODE");
  if (!wanted) return undefined;
  const [, host = "", port, path = ""] = ADDRESS.exec(wanted) ?? [];
  const found = urls.find(
    (url) =>
      url.hostname === host.toLowerCase() &&
      (!port || port === (url.port || (url.protocol === "wss:" ? "443" : "80"))) &&
      `${url.pathname}/`.startsWith(path.replace(/\/*$/, "/")),
  );
  if (found) return found;
  const hosts = urls.map((url) => url.host).join(", ");
  printWarning(
    `FLOTILLA_PREFERRED_NODE has no effect, because FLOTILLA_URL lacks ${JSON.stringify(wanted)}. Leave it empty, or set it on each machine to one of ${hosts}`,
  );
  return undefined;
}

module.exports = { findPreferredUrl };
