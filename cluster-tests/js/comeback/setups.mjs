// The choices of a set-up.

import { NEWEST_COMPATIBILITY } from "../../../workers/test/lib/compatibility.mjs";

/** @typedef {Record<keyof typeof CHOICES, any> & {production?: true, strict?: true}} Setup A choice that does not apply is `undefined`. */

/** @param {Setup} setup */
export const hasWorkers = ({ handlers }) => handlers === "node" || handlers === "python";

/** @param {Setup} setup */
export const hasWebhook = ({ handlers, presence }) => handlers === "webhook" || Boolean(presence);

/** The first value of `compatibility` with each behaviour that the checks depend on, as docs/compatibility.md lists it. */
const BEHAVIOURS = {
  retry_without_worker: "0.1.3",
  retry_after_connect_error: "0.1.3",
  standby_forwards: "0.1.3",
  standby_serves_when_alone: "0.1.4",
  reconnect_undoes_calls: "0.1.4",
  reconnect_gives_new_socket: "0.1.5",
  ends_come_first: "0.1.7",
  data_is_copied: "0.1.8",
};

/** @param {Setup} setup @param {keyof typeof BEHAVIOURS} behaviour */
export const has = ({ compatibility }, behaviour) => (compatibility || "0.1.4").localeCompare(BEHAVIOURS[behaviour], "en", { numeric: true }) >= 0;

/** Whether the promises of 0.1.7 for the list of users and for broken workers apply. @param {Setup} setup */
export const keepsList = (setup) => hasWorkers(setup) && (setup.strict || has(setup, "ends_come_first"));

/** Whether a current worker closes a new connection that lacks the values of `allowRequest`. At a node of 0.1.10, a standby checks. @param {Setup} setup */
export const repeatsLostChecks = ({ placement, releasedNodes }) => !placement || !releasedNodes;

/** Whether sessions have `user`. @param {Setup} setup */
export const hasSessions = ({ tokens, presence }) => Boolean(tokens || presence);

/** Whether the nodes can log out one device. @param {Setup} setup */
export const hasLogins = ({ tokens, production }) => Boolean(tokens) && !production;

/** Whether the nodes pass events between clients. @param {Setup} setup */
export const hasPublish = ({ production }) => !production;

/** The main namespace has a table of its own. The other has the one for all namespaces. */
const recoveryKey = ({ namespace }) => (namespace === "/" ? "namespaces./.recovery" : "recovery");

/** `max_age` of the recovery. It exceeds the longest fault together with the clients' longest delay. */
export const MAX_AGE = 25_000;

const SWITCH = [false, true];

/**
 * `fits` says whether a value goes with the choices above it. `settings` gives the nodes' settings for a value other than `false`.
 * The oldest seeds of seeds.mjs draw the first value of a choice with `isRecent`.
 * @satisfies {Record<string, {values: unknown[], isRecent?: true, fits?(setup: any, value: any): unknown, settings?(value: any, setup: any): object}>}
 */
export const CHOICES = {
  handlers: {
    values: ["rust", "node", "python", "webhook"],
    settings: (handlers) => ({ rust: { apps: "relay" }, webhook: { apps: "push", "webhook.events": "room,echo" } })[handlers] ?? { apps: "gateway" },
  },
  tokens: {
    values: [false, "expiring", "renewed"],
    fits: ({ handlers }, tokens) => tokens || handlers !== "webhook",
    settings: (_, { namespace }) => ({ "auth.namespaces": namespace, "auth.claims.login": "sid", "auth.max_lifetime": "2d" }),
  },
  // The value is the grace period. The relay does not set `user` itself.
  presence: {
    values: [false, "1s", "10s"],
    fits: (setup, grace) => !grace || setup.tokens || hasWorkers(setup),
    settings: (grace) => ({ "presence.rooms": "user:*,doc:*", "presence.notify": "webhook", "presence.grace": grace }),
  },
  nodes: { values: [3, 5], settings: (count) => ({ "cluster.bootstrap_expect": count }) },
  parcels: { values: SWITCH, fits: ({ nodes }) => nodes === 5, settings: () => ({ "raft.parcel_bytes": 1 }) },
  workers: { values: [1, 2, 3], fits: hasWorkers },
  handover: { values: ["seamless", "reconnect"], fits: hasWorkers },
  // The node that each worker prefers: that of its own machine, or that of the next one.
  preferred: { values: [false, "own", "next"], fits: hasWorkers },
  placement: { values: [false, "single", "namespace", "query:team"], fits: hasWorkers, settings: (key) => ({ "gateway.placement": key }) },
  // The application's `allowRequest` puts the user on the request. Placement by key loses such values.
  checkedRequests: { values: SWITCH, fits: ({ handlers, placement }, isOn) => handlers === "node" && (!isOn || !placement || placement === "single") },
  // With these two, the first, third and fifth process are of the last release.
  releasedWorkers: { values: SWITCH, fits: hasWorkers },
  releasedNodes: { values: SWITCH },
  isolation: { values: SWITCH, settings: () => ({ "cluster.isolation_timeout": "10s" }) },
  compatibility: {
    values: [false, "0.1.2", "0.1.3", "0.1.5", "0.1.6", "0.1.7", "0.1.8", NEWEST_COMPATIBILITY],
  },
  namespace: { values: ["/", "/recoverable"] },
  recovery: { values: SWITCH, settings: (_, setup) => ({ [`${recoveryKey(setup)}.max_age`]: `${MAX_AGE}ms` }) },
  transports: { values: ["websocket", "polling", "upgrading", "mixed"] },
  retries: { values: SWITCH },
  pythonClients: { values: SWITCH },
  // Three tabs use `@flotilla/client`. The relay's errors do not say whether a retry can help.
  packageClients: { values: SWITCH, fits: ({ handlers }, isOn) => !isOn || handlers !== "rust" },
  // The mode of HAProxy, which has no sticky sessions. Without it, a client takes the next node for each connection.
  balancer: { values: [false, "tcp", "http"] },
  // It acts only behind a balancer.
  relayTimeout: { values: [false, "8s"], settings: (timeout) => ({ "cluster.relay_timeout": timeout }) },
  drainHandlers: { values: SWITCH, settings: () => ({ drain_handlers: true }) },
  // The nodes of the last release run without it.
  stallGrace: { values: [false, "2s"], isRecent: true, settings: (grace) => ({ "cluster.stall_grace": grace }) },
};

/** A hand-written set-up for production, as choices. Its files and the variables of its workers come from manual-configs.mjs. */
export const PRODUCTION = {
  production: true,
  handlers: "node",
  tokens: "expiring",
  presence: false,
  nodes: 3,
  workers: 3,
  handover: "reconnect",
  placement: false,
  compatibility: NEWEST_COMPATIBILITY,
  namespace: "/",
  recovery: false,
  transports: "upgrading",
  packageClients: true,
  balancer: "production",
};

/** @param {keyof Setup} name @param {Setup} setup */
export const valuesOf = (name, setup) => CHOICES[name].values.filter((value) => !CHOICES[name].fits || CHOICES[name].fits(setup, value));

/** @param {Setup} setup */
export function settingsOf(setup) {
  const publish = { "publish.events": "cursor", "publish.rooms": "doc:*" };
  return Object.assign(publish, ...Object.entries(setup).map(([name, value]) => value && CHOICES[name]?.settings?.(value, setup)));
}
