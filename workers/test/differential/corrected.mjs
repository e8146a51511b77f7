// The wrong results of a release that the next version has corrected. Each has words of its line in the changelog.

/** @import { Action } from "./plan.mjs" */
/** @import { Observation } from "./player.mjs" */

/**
 * @typedef {object} Correction
 * @property {string} release that has the wrong result
 * @property {string} quote from the changelog of the next version
 * @property {(observation: Observation, action: Action) => void} [corrects] turns the release's result into the right one
 * @property {(action: Action, setup: any) => Action} [onRelease] the action that has the right result on the release
 * @property {(action: Action, setup: any) => boolean} [avoids] whether neither version takes the step with this action
 */

/** @type {Record<string, Correction>} */
export const CORRECTED = {};

const correctionsOf = (release) => Object.values(CORRECTED).filter((correction) => correction.release === release);

/** @param {Action[]} actions of one step */
export const isAvoidedStep = (actions, release, setup) =>
  correctionsOf(release).some(({ avoids }) => actions.some((action) => avoids?.(action, setup)));

/** @param {Action} action */
export const forRelease = (action, release, setup) =>
  correctionsOf(release).reduce((made, { onRelease }) => onRelease?.(made, setup) ?? made, action);

/**
 * @param {Observation} observation
 * @param {Action[]} actions of its step
 */
export function corrected(observation, actions, release) {
  const copy = structuredClone(observation);
  for (const { corrects } of correctionsOf(release)) for (const action of actions) corrects?.(copy, action);
  return copy;
}
