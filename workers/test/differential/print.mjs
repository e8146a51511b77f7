// Writes actions as code, for the report of a failure.

const list = (values) => values.map((value) => JSON.stringify(value)).join(", ");

function printCall({ on, chain = [], method, args = [], options = {}, awaits }) {
  const links = chain.map(([name, ...values]) => (values.length > 0 ? `${name}(${list(values)})` : name));
  const named = Object.entries(options).map(([name, value]) => `${name}=${JSON.stringify(value)}`);
  const all = [list(args), ...named].filter(Boolean).join(", ");
  return `${awaits ? "await " : ""}${[on, ...links, method].join(".")}(${all})`;
}

const printCalls = (calls) => calls.map(printCall).join("; ");

function printConnect({ label, place, via, namespace, beside, transport, scripts }, { routing }) {
  const way = beside ? ` on the connection of ${beside}` : routing === "pinned" ? ` through node ${via}` : "";
  const lines = Object.entries(scripts)
    .filter(([, calls]) => calls.length > 0)
    .map(([name, calls]) => `\n    ${name}: ${printCalls(calls)}`);
  const verdict = scripts.isRefused ? ", and is refused" : "";
  return `${label} connects to process ${place}${way}, by ${transport}, in the ${namespace} namespace${verdict}${lines.join("")}`;
}

const PRINTERS = {
  connect: printConnect,
  visit: ({ place, transport, headers }) =>
    `a client visits the port of process ${place}, by ${transport}, with ${list([headers])}`,
  leave: ({ label }) => `${label} disconnects`,
  close: ({ label }) => `${label} closes its transport`,
  echo: ({ label, args }) => `${label} asks for an echo of ${list(args)}`,
  handler: ({ label, place, calls }) => `process ${place}, in a handler of ${label}: ${printCalls(calls)}`,
  event: ({ label, place, calls }) => `process ${place}, in a handler of ${label} without an ack: ${printCalls(calls)}`,
  process: ({ place, namespace, label, calls, follows }) =>
    `${follows ? "  at once, " : ""}process ${place}, ${label ? `with ${label}` : namespace}: ${printCalls(calls)}`,
  overlap: ({ handlers }) => handlers.map(PRINTERS.handler).join("\n    at the same time, "),
  handover: ({ place, namespace, calls }) =>
    `the worker ${place} hands over${calls.length > 0 ? `. Before its exit, ${namespace}: ${printCalls(calls)}` : ""}`,
  offline: ({ label }) => `${label} goes offline`,
  recover: ({ label, via }, { routing }) => `${label} recovers${routing === "pinned" ? ` through node ${via}` : ""}`,
};

function printCheck({ calls, ban, ms, meanwhile }) {
  const parts = [calls.length > 0 && printCalls(calls), `waits ${ms} ms`, ban && `refuses ${ban}`].filter(Boolean);
  const during = meanwhile.calls.length > 0 ? `\n    during the check, ${PRINTERS.process(meanwhile)}` : "";
  return `\n    check: ${parts.join("; ")}${during}`;
}

/** @param {import("./plan.mjs").Action} action */
export const printAction = (action, setup) =>
  PRINTERS[action.kind](action, setup) + (action.check ? printCheck(action.check) : "");
