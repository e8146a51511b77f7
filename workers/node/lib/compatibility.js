// Names the behaviours that `compatibility` selects, and the version that introduced each.
"use strict";

/** docs/compatibility.md has the same rows. */
const BEHAVIOURS = {
  one_server: "0.1.2",
  retry_after_middleware_failure: "0.1.3",
  worker_lease: "0.1.3",
  standby_forwards: "0.1.3",
  standby_serves_when_alone: "0.1.4",
  awaited_rooms: "0.1.5",
  handover_drops_writes: "0.1.5",
  missing_namespace_is_skipped: "0.1.5",
  cut_handler_closes: "0.1.5",
  disconnect_in_surviving_worker: "0.1.5",
  direct_property: "0.1.5",
  transport_shows_backlog: "0.1.5",
  immediate_rooms: "0.1.6",
  heard_until_exit: "0.1.6",
  backlog_ends_with_link: "0.1.6",
  all_nest_hooks_awaited: "0.1.6",
  check_sees_recovered: "0.1.6",
  drain_ends_socket_emits: "0.1.7",
  original_forwarding_headers: "0.1.7",
  handshake_response_ends: "0.1.7",
  job_uses_push: "0.1.7",
  sticky_child_stops: "0.1.7",
  close_ends_proxied_clients: "0.1.9",
  unsavable_keys_are_missing: "0.1.9",
  unsaved_data_ends_socket: "0.1.9",
};

/** Applies without `compatibility`. It never changes, so that an upgrade disturbs no program. */
const DEFAULT_VERSION = "0.1.4";

/** @typedef {keyof typeof BEHAVIOURS} Behaviour */

/**
 * The worker's own variable outranks the setting of its node.
 * @param {{ compatibility?: string | null }} [welcome] nothing before the first link
 * @returns {string}
 */
function selectVersion(welcome) {
  const version = process.env.FLOTILLA_COMPATIBILITY?.trim() || welcome?.compatibility || DEFAULT_VERSION;
  if (!/^\d+\.\d+\.\d+$/.test(version))
    throw new Error(`FLOTILLA_COMPATIBILITY is "${version}". Set it to a version such as 0.1.2`);
  return version;
}

/**
 * @param {Parameters<typeof selectVersion>[0]} [welcome]
 * @returns {ReadonlySet<Behaviour>} the behaviours that apply
 */
function selectBehaviours(welcome) {
  const version = selectVersion(welcome);
  const names = /** @type {Behaviour[]} */ (Object.keys(BEHAVIOURS));
  return new Set(names.filter((name) => isAtLeast(version, BEHAVIOURS[name])));
}

/**
 * Whether the node has a behaviour, whatever the worker's own variable says.
 * @param {{ compatibility?: string | null }} welcome
 * @param {Behaviour} behaviour
 */
function nodeHas(welcome, behaviour) {
  return isAtLeast(welcome.compatibility || DEFAULT_VERSION, BEHAVIOURS[behaviour]);
}

/**
 * @param {string} version
 * @param {string} minimum
 */
function isAtLeast(version, minimum) {
  const lowest = minimum.split(".").map(Number);
  const differences = version.split(".").map((part, index) => Number(part) - lowest[index]);
  return (differences.find((difference) => difference !== 0) ?? 0) >= 0;
}

module.exports = { DEFAULT_VERSION, isAtLeast, nodeHas, selectBehaviours, selectVersion };
