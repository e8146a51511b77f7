// The choices of a set-up.

/** @typedef {Record<keyof typeof CHOICES, any> & {production?: true}} Setup A choice that does not apply is `undefined`. */

/** @param {Setup} setup */
export const hasWorkers = ({ handlers }) => handlers === "node" || handlers === "python";

/** @param {Setup} setup */
export const hasWebhook = ({ handlers, presence }) => handlers === "webhook" || Boolean(presence);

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
  namespace: { values: ["/", "/recoverable"] },
  recovery: { values: SWITCH, settings: (_, setup) => ({ [`${recoveryKey(setup)}.max_age`]: `${MAX_AGE}ms` }) },
  transports: { values: ["websocket", "polling", "upgrading", "mixed"] },
  retries: { values: SWITCH },
  pythonClients: { values: SWITCH },
  // Three tabs use `@flotilla/client`. The relay's errors do not say whether a retry can help.
  packageClients: { values: SWITCH, fits: ({ handlers }, isOn) => !isOn || handlers !== "rust" },
  // The mode of HAProxy, which has no sticky sessions. Without it, a client takes the next node for each connection.
  balancer: { values: [false, "tcp", "http"] },
  // Without this choice, each node has the default of its version.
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
