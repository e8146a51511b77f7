// The choices of a set-up.

/** @typedef {Record<keyof typeof CHOICES, any>} Setup A choice that does not apply is `undefined`. */

/** @param {Setup} setup */
export const hasWorkers = ({ handlers }) => handlers === "node" || handlers === "python";

/** @param {Setup} setup */
export const hasWebhook = ({ handlers, presence }) => handlers === "webhook" || Boolean(presence);

/** @param {Setup} setup */
export const hasCurrentNodes = ({ releasedNodes }) => !releasedNodes;

/** Whether sessions have `user`. @param {Setup} setup */
export const hasSessions = ({ tokens, presence }) => Boolean(tokens || presence);

/** `max_age` of the recovery. It exceeds the longest fault together with the clients' longest delay. */
export const MAX_AGE = 25_000;

const SWITCH = [false, true];

/**
 * `fits` says whether a value goes with the choices above it. `settings` gives the nodes' settings for a value other than `false`.
 * @satisfies {Record<string, {values: unknown[], fits?(setup: any, value: any): unknown, settings?(value: any, setup: any): object}>}
 */
export const CHOICES = {
  handlers: {
    values: ["rust", "node", "python", "webhook"],
    settings: (handlers) => ({ rust: { apps: "relay" }, webhook: { apps: "push", "webhook.events": "room,echo" } })[handlers] ?? { apps: "gateway" },
  },
  tokens: {
    values: [false, "expiring", "renewed"],
    fits: ({ handlers }, tokens) => tokens || handlers !== "webhook",
    settings: (_, { namespace }) => ({ "auth.namespaces": namespace }),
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
  placement: { values: [false, "single", "namespace", "query:team"], fits: hasWorkers, settings: (key) => ({ "gateway.placement": key }) },
  // With these two, the first, third and fifth process are of the last release.
  releasedWorkers: { values: SWITCH, fits: hasWorkers },
  releasedNodes: { values: SWITCH },
  isolation: { values: SWITCH, fits: hasCurrentNodes, settings: () => ({ "cluster.isolation_timeout": "10s" }) },
  compatibility: { values: [false, "0.1.2"] },
  namespace: { values: ["/", "/recoverable"] },
  recovery: { values: SWITCH, settings: (_, { namespace }) => ({ [`namespaces.${namespace}.recovery.max_age`]: `${MAX_AGE}ms` }) },
  transports: { values: ["websocket", "polling", "upgrading", "mixed"] },
  retries: { values: SWITCH },
  pythonClients: { values: SWITCH },
  // The mode of HAProxy. Without it, a client takes the next node for each connection.
  balancer: { values: [false, "tcp", "http"] },
};

/** @param {keyof Setup} name @param {Setup} setup */
export const valuesOf = (name, setup) => CHOICES[name].values.filter((value) => !CHOICES[name].fits || CHOICES[name].fits(setup, value));

/** @param {Setup} setup */
export const settingsOf = (setup) => Object.assign({}, ...Object.entries(setup).map(([name, value]) => value && CHOICES[name].settings?.(value, setup)));
