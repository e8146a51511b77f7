// The role of a worker. Only the placement "single" has standbys; otherwise every linked worker is active.
"use strict";

const Role = /** @type {const} */ ({
  UNKNOWN: "unknown", // The worker has no link, or its link has not had a lease yet.
  STANDBY: "standby", // Another worker has all clients. A standby keeps this role between links.
  ACTIVE: "active",
  RELEASED: "released", // The worker was active until it handed its clients over.
});

/** @typedef {(typeof Role)[keyof typeof Role]} RoleName */
/** @typedef {"activate" | "stand by" | "release" | "reset"} RoleEvent */

/**
 * A role that an event does not list stays. Leases can lag, so none of them demotes the active worker.
 * @type {Record<RoleEvent, Partial<Record<RoleName, RoleName>>>}
 */
const TRANSITIONS = {
  activate: { [Role.UNKNOWN]: Role.ACTIVE, [Role.STANDBY]: Role.ACTIVE },
  "stand by": { [Role.UNKNOWN]: Role.STANDBY },
  release: { [Role.ACTIVE]: Role.RELEASED },
  reset: { [Role.ACTIVE]: Role.UNKNOWN, [Role.RELEASED]: Role.UNKNOWN },
};

/** @type {(role: RoleName, event: RoleEvent) => RoleName} */
const nextRole = (role, event) => TRANSITIONS[event][role] ?? role;

module.exports = { Role, nextRole };
