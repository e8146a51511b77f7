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

const isCheckedRecovery = ({ kind, check }) => kind === "recover" && check !== undefined;
const asksClient = (check) => Boolean(check?.calls.some(({ hasResult }) => hasResult));
const isGreeting = ({ event }) => event.endsWith(" of the check");

/** @type {Record<string, Correction>} */
export const CORRECTED = {
  // 0.1.5 and 0.1.6 stay here for AGAINST, and because corrected.test.mjs compares them.
  packetsBeforeRefusal: {
    release: "0.1.5",
    quote: "A recovered client received missed and live packets before the worker's check refused it",
    avoids: ({ check }, { recovery }) => recovery === "unchecked" && (check?.ban !== undefined || asksClient(check)),
  },
  checkRanTwice: {
    release: "0.1.5",
    quote: "the check ran twice",
    avoids: ({ kind, check }, { recovery, language }) =>
      kind === "recover" && recovery === "checked" && (language === "python" || asksClient(check)),
    corrects({ packets }, action) {
      if (!isCheckedRecovery(action)) return;
      const isRepeated = (packet, at, all) => all.slice(at + 1).some(({ event }) => event === packet.event);
      packets[action.label] = packets[action.label].filter((...args) => !(isGreeting(args[0]) && isRepeated(...args)));
    },
  },
  fetchDuringCheck: {
    release: "0.1.6",
    quote: "listed recovering sockets before their check had ended",
    corrects({ log }, action) {
      if (!isCheckedRecovery(action)) return;
      for (const entry of log.filter(({ what }) => what === "fetchSockets"))
        entry.value = entry.value.filter(({ id }) => id !== action.label);
    },
  },
  greetingBeforeMissedPackets: {
    release: "0.1.6",
    quote: "overtook the missed packets",
    corrects({ packets }, action) {
      if (!isCheckedRecovery(action)) return;
      const received = packets[action.label];
      packets[action.label] = [...received.filter((packet) => !isGreeting(packet)), ...received.filter(isGreeting)];
    },
  },
  checkSkippedForRecovered: {
    release: "0.1.6",
    quote: "middleware that skips `recovered` sockets admitted banned users",
    onRelease: (action, { compatibility, recovery }) =>
      action.check?.ban && compatibility === "none" && recovery === "checked"
        ? { ...action, check: { ...action.check, ban: "always" } }
        : action,
  },
};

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
 * @param {Correction[]} corrections
 */
export function withCorrections(observation, actions, corrections) {
  const copy = structuredClone(observation);
  for (const { corrects } of corrections) for (const action of actions) corrects?.(copy, action);
  return copy;
}

export const corrected = (observation, actions, release) =>
  withCorrections(observation, actions, correctionsOf(release));
