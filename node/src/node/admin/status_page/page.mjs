// The script of the status page. It polls `/status` of the node that has served it, and draws the response.
// Clients and workers choose some of the strings, so no string is ever parsed as HTML.

/**
 * The types follow `../cluster_report.rs`.
 * @typedef {{name: string, address: string, admin_port: number | null, version: string, role: string, state: string,
 *   sockets: number, lag: number | null}} Member
 * @typedef {{name: string, node: string, state: string, version: string | null, sockets: number, unhandled: number,
 *   backlog_bytes: number, delay_ms: number}} Worker
 * @typedef {{node: string, ready: boolean, feature_level: number, leader: string | null, members: Member[],
 *   problems: string[], warnings: string[], has_gateway: boolean, workers: Worker[],
 *   workers_unknown: string[]}} Status
 */

/** @typedef {"good" | "warning" | "problem" | "unknown" | "stopping" | "leader"} Tone A colour with its icon. */
/** @typedef {Node | string | false | undefined} Child */
/** @typedef {{at: number, tone: Tone, text: string}} Change */

/**
 * The sockets of each node at one time. The chart connects only samples of the same `run`.
 * @typedef {{at: number, run: number, sockets: Map<string, number>, failed: string[]}} Sample
 */

const POLL_INTERVAL_MS = 1000;
const TIMEOUT_MS = 5000;
/** Older figures are hidden, even if no request has failed. */
const MAX_AGE_MS = POLL_INTERVAL_MS + TIMEOUT_MS;
/** A tab in the background polls once a minute. A longer pause is a gap in the chart. */
const MAX_PAUSE_MS = 90_000;
const TREND_MS = 10_000;
const MAX_SAMPLES = 1800;
const MAX_CHANGES = 6;
const MAX_NAMED_WORKERS = 4;
/** These two must match the style sheet. */
const DOTS = 72;
const COLOURS = 9;

/** The page is at the root of the admin port, so its own path is the prefix of a proxy. */
const STATUS_URL = `${location.origin}${location.pathname.replace(/\/$/, "")}/status`;

/** @type {Map<string, Tone>} */
const TONES = new Map([
  ["alive", "good"],
  ["draining", "stopping"],
  ["stopping", "stopping"],
  ["overloaded", "warning"],
  ["not ready", "warning"],
  ["unreachable", "problem"],
  ["down", "problem"],
]);

/** @type {{status: Status, at: number} | undefined} */
let latest;
/** @type {string | undefined} Why the last request has failed. */
let failure;
/** @type {Sample[]} */
let samples = [];
let run = 0;
/** @type {Change[]} The newest comes first. */
let changes = [];
/** @type {Map<string, number>} The colour of each node that the page has seen. */
const colours = new Map();
/** @type {Map<string, number>} The last known admin port of each node. */
const adminPorts = new Map();
let socketsPerDot = 1;
/** @type {number | undefined} The position of the pointer in the chart. */
let pointerX;

// Time and text

const clock = { wall: Date.now(), steady: performance.now(), elapsed: 0 };

/** The milliseconds since the page was opened. `performance` may stop while a laptop sleeps, and `Date` may go back. */
function now() {
  const wall = Date.now();
  const steady = performance.now();
  const steadyStep = steady - clock.steady;
  const wallStep = wall - clock.wall;
  clock.elapsed += wallStep > steadyStep + 1000 ? wallStep : steadyStep;
  clock.wall = wall;
  clock.steady = steady;
  return clock.elapsed;
}

/** @param {number} at a result of `now` */
const dateOf = (at) => new Date(clock.wall - clock.elapsed + at);

/** @param {number} at */
function timeOf(at) {
  const date = dateOf(at);
  const time = date.toTimeString().slice(0, 8);
  if (date.toDateString() === new Date().toDateString()) return time;
  return `${date.toLocaleDateString("en", { month: "short", day: "numeric" })}, ${time}`;
}

const numbers = new Intl.NumberFormat("en");
const shortNumbers = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });
const naturalOrder = new Intl.Collator("en", { numeric: true }).compare;

/** @type {(count: number, noun: string) => string} */
const counted = (count, noun) => `${numbers.format(count)} ${noun}${count === 1 ? "" : "s"}`;
/** @type {(values: number[]) => number} */
const sum = (values) => values.reduce((total, value) => total + value, 0);
/** @type {(text: string, length: number) => string} */
const shortened = (text, length) =>
  text.length > length ? `${text.slice(0, length / 2 - 1)}…${text.slice(-length / 2)}` : text;

/**
 * Rounds up to 1, 2, 5, 10, 20 and so on.
 * @param {number} value
 */
function roundUp(value) {
  const power = 10 ** Math.floor(Math.log10(Math.max(value, 1)));
  return power * ([1, 2, 5].find((factor) => factor * power >= value) ?? 10);
}

// Elements

/** @param {string} id */
const byId = (id) => /** @type {HTMLElement} */ (document.getElementById(id));

/** @type {(element: Element, attributes: Record<string, string | number>, children: Child[]) => Element} */
function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, String(value));
  for (const child of children) if (child) element.append(child);
  return element;
}

/** @type {(tag: string, attributes?: Record<string, string | number>, ...children: Child[]) => Element} */
const html = (tag, attributes = {}, ...children) => fill(document.createElement(tag), attributes, children);
/** @type {typeof html} */
const svg = (tag, attributes = {}, ...children) =>
  fill(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);
/** @type {(tone: Tone) => Element} */
const icon = (tone) => svg("svg", { class: "icon", "aria-hidden": "true" }, svg("use", { href: `#icon-${tone}` }));
/** @type {(tone: Tone, text: string) => Element} */
const label = (tone, text) => html("span", { class: `label ${tone}` }, icon(tone), text);
/** @type {(state: string) => Tone} */
const toneOf = (state) => TONES.get(state) ?? "unknown";
/** @type {(state: string) => Element} */
const stateLabel = (state) => label(toneOf(state), state.charAt(0).toUpperCase() + state.slice(1));
/** @type {(name: string) => string} */
const colourClass = (name) => `colour-${colours.get(name) ?? 0}`;

/**
 * Gives an element new children. It changes only what differs, so a selection and a screen reader keep their place.
 * @param {string} id
 * @param {Child[]} children
 */
function show(id, ...children) {
  patchChildren(byId(id), html("div", {}, ...children));
}

/** @type {(target: Element, model: Element) => void} */
function patchChildren(target, model) {
  const present = [...target.childNodes];
  const wanted = [...model.childNodes];
  for (const extra of present.slice(wanted.length)) extra.remove();
  wanted.forEach((next, index) => {
    const old = present[index];
    if (!old) return target.append(next);
    if (old.isEqualNode(next)) return;
    if (!(old instanceof Element && next instanceof Element && old.tagName === next.tagName)) {
      return old.replaceWith(next);
    }
    for (const name of old.getAttributeNames()) if (!next.hasAttribute(name)) old.removeAttribute(name);
    for (const { name, value } of next.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
    patchChildren(old, next);
  });
}

// The verdict, the problems and the warnings

/** A client's string, such as the name of an event. It must never look like our advice. */
const QUOTED = String.raw`"(?:[^"\\]|\\.)*"`;
const WORD = String.raw`[^\s"]*[^\s".,;:)]`;
const FLAG_WITH_VALUE = `--(?:admin|config|data-dir|event|namespace|room|set|socket|user) (?:'[^']*'|${QUOTED}|${WORD})`;
const SUBCOMMAND = "dev|drain|explain|init|inspect|key|leave|rebalance|recover|remove|secret|settings|status|watch";
const COMMAND =
  String.raw`\b(?:flotilla (?:remove ${WORD}(?=$|[.;] )|(?:${SUBCOMMAND})\b)|(?:systemctl [a-z-]+|journalctl -u) ${WORD})` +
  `(?: ${FLAG_WITH_VALUE}| --[a-z-]+)*`;
const PIECES = new RegExp(`(${QUOTED})|\`([^\`]+)\`|(${COMMAND})|([.;] )`, "g");

/**
 * Sets the first sentence in bold, the advice after it on a line of its own, and commands as code.
 * @param {string} text
 */
function describeFinding(text) {
  const lead = html("strong");
  const advice = html("span", { class: "advice" });
  let part = lead;
  let position = 0;
  for (const match of text.matchAll(PIECES)) {
    const [whole, quoted, inBackticks, command, separator] = match;
    part.append(text.slice(position, match.index));
    position = match.index + whole.length;
    part.append(separator ?? (quoted ? html("bdi", {}, quoted) : html("code", {}, inBackticks ?? command)));
    if (separator) part = advice;
  }
  part.append(text.slice(position));
  return html("p", {}, lead, part === advice && advice);
}

/** @param {Member} member */
const hasFailed = (member) => toneOf(member.state) === "problem";

/**
 * Without a leader, a node cannot confirm its figures.
 * @param {Status} status
 */
const isOld = (status) => status.leader === null;

/**
 * The clients of an unreachable node may already count at the others.
 * @param {Member} member
 */
const liveSockets = (member) => (hasFailed(member) ? 0 : member.sockets);

/**
 * A node without a leader knows only its own sockets.
 * @type {(status: Status, member: Member) => boolean}
 */
const hasKnownSockets = (status, member) => !isOld(status) || (member.name === status.node && !hasFailed(member));

/** @param {Status} status */
function lacksQuorum(status) {
  const voters = status.members.filter((it) => it.role !== "learner");
  return isOld(status) && voters.length > 0 && voters.filter(hasFailed).length * 2 >= voters.length;
}

/**
 * Follows the verdict of `flotilla status` on a terminal.
 * @param {Status} status
 * @returns {[Tone, string, string]} the tone, the verdict, and a sentence below it
 */
function verdictOf(status) {
  const { problems, warnings, leader, node } = status;
  if (lacksQuorum(status)) {
    const doubt = `If only ${node} is cut off, the other nodes may still work.`;
    return ["problem", "The service is down", `${node} accepts no clients, and cannot commit emits. ${doubt}`];
  }
  const warningCount = counted(warnings.length, "warning");
  const leads = leader === null ? `${node} knows no leader.` : `The leader is ${leader}.`;
  if (problems.length > 0) {
    return ["problem", counted(problems.length, "problem") + (warnings.length > 0 ? `, ${warningCount}` : ""), leads];
  }
  if (warnings.length > 0) {
    return ["warning", `${warningCount} ${warnings.length === 1 ? "needs" : "need"} attention`, leads];
  }
  return ["good", "All is well", leads];
}

/** @type {(tone: Tone, verdict: string, sentence: string) => void} */
function showVerdict(tone, verdict, sentence) {
  byId("summary").className = tone;
  show("verdict", icon(tone), html("div", {}, html("h1", {}, verdict), html("p", {}, sentence)));
  document.title = `${verdict} · Flotilla`;
  const shapes = byId(`icon-${tone}`).innerHTML;
  const stroke = tone === "good" ? "#22a35c" : tone === "warning" ? "#d98b00" : tone === "problem" ? "#e5404a" : "gray";
  const style = `fill="none" stroke="${stroke}" stroke-width="2.4" stroke-linecap="round" stroke-linejoin="round"`;
  const image = `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 20 20" ${style}>${shapes}</svg>`;
  const href = `data:image/svg+xml,${encodeURIComponent(image)}`;
  if (byId("favicon").getAttribute("href") !== href) byId("favicon").setAttribute("href", href);
}

/** @param {Status} status */
function showSummary(status) {
  const { members, workers, problems, warnings } = status;
  showVerdict(...verdictOf(status));
  /** @type {(name: string, value: number, suffix?: string | false) => Element} */
  const total = (name, value, suffix) =>
    html("div", {}, html("dt", {}, name), html("dd", {}, numbers.format(value), suffix && html("small", {}, suffix)));
  const sockets = sum(members.filter((it) => hasKnownSockets(status, it)).map(liveSockets));
  show(
    "totals",
    members.length > 0 && total("Nodes up", members.filter((it) => !hasFailed(it)).length, ` of ${members.length}`),
    members.length > 0 && total("Sockets", sockets, isOld(status) && ` at ${status.node}`),
    status.has_gateway && total("Workers", workers.length, status.workers_unknown.length > 0 && " at reachable nodes"),
  );
  /** @type {(tone: Tone, name: string, texts: string[]) => Element[]} */
  const list = (tone, name, texts) =>
    texts.map((text) => html("li", { class: `finding ${tone}` }, label(tone, name), describeFinding(text)));
  const findings = [...list("problem", "Problem", problems), ...list("warning", "Warning", warnings)];
  // The first problem of a node without a leader has the cause, and the others follow from it.
  for (const finding of isOld(status) ? findings.slice(1) : []) finding.classList.add("minor");
  show("findings", findings.length > 0 && html("ul", {}, ...findings));
  byId("quorum-help").hidden = !problems.some((text) => /\bvot(e|ing)|quorum/.test(text));
}

/** Replaces the summary while the page has no current status. */
function showSilence() {
  const node = latest?.status.node ?? "the node";
  show("totals");
  byId("quorum-help").hidden = true;
  if (failure === undefined) {
    showVerdict("unknown", `Waiting for ${node}`, "The state of the cluster is not known yet.");
    return show("findings");
  }
  showVerdict("unknown", `No response from ${node}`, "The state of the cluster is unknown. This page keeps trying.");
  const others = (latest?.status.members ?? []).filter((it) => it.name !== node && adminPorts.has(it.name));
  const addresses = others.map((it) => `${it.name} at \`${it.address.replace(/\d+$/, "")}${adminPorts.get(it.name)}\``);
  const elsewhere = `Other nodes may still work, and serve this page on their admin ports: ${addresses.join(", ")}.`;
  const advice = `Check the node, and any tunnel or proxy on the way.${others.length > 0 ? ` ${elsewhere}` : ""}`;
  const finding = describeFinding(`${failure}. ${advice}`);
  show("findings", html("div", { class: "finding" }, label("unknown", "Unknown"), finding));
}

// The nodes and their workers

/** @param {Worker} worker */
function workerTile({ name, state, sockets }) {
  const tone = toneOf(state);
  const title = `${name}: ${state}, ${counted(sockets, "socket")}`;
  const attributes = { class: `tile ${tone}${sockets === 0 ? " idle" : ""}`, title, "aria-hidden": "true" };
  return html("i", attributes, tone !== "good" && icon(tone));
}

/** @type {(status: Status, member: Member) => Element} */
function workersOf(status, member) {
  const { name } = member;
  // A node that has lost its data is listed twice. The workers belong to the member that runs.
  const isReplaced = hasFailed(member) && status.members.some((it) => it.name === name && !hasFailed(it));
  const workers = isReplaced ? [] : status.workers.filter((worker) => worker.node === name);
  const unknown = status.workers_unknown.find((reason) => reason.startsWith(`${name} `));
  if (workers.length === 0) {
    const usesOthers = status.workers.length > 0 && !hasFailed(member);
    const none = usesOthers ? "Its clients use the workers at other nodes" : "No workers";
    return html("p", { class: "workers" }, unknown ? `Workers unknown: ${unknown}` : none);
  }
  /** @param {Worker} worker */
  const row = (worker) => {
    const detail = worker.state === "alive" ? counted(worker.sockets, "socket") : worker.state;
    const name = html("bdi", { title: worker.name }, worker.name);
    return html("li", { class: "worker" }, workerTile(worker), name, html("span", {}, detail));
  };
  const areMany = workers.length > MAX_NAMED_WORKERS;
  const states = [...new Set(workers.map((it) => it.state))].filter((state) => state !== "alive").sort();
  const counts = states.map((state) => `${workers.filter((it) => it.state === state).length} ${state}`);
  return html(
    "div",
    { class: "workers" },
    html("p", {}, [counted(workers.length, "worker"), ...(areMany ? counts : [])].join(" · ")),
    areMany ? html("div", { class: "tiles" }, ...workers.map(workerTile)) : html("ul", {}, ...workers.map(row)),
  );
}

/** @param {number} sockets */
function dotsFor(sockets) {
  const filled = Math.ceil(sockets / socketsPerDot);
  const dots = Array.from({ length: DOTS }, (_, index) => html("i", index < filled ? { class: "on" } : {}));
  return html("div", { class: "dots", "aria-hidden": "true" }, ...dots);
}

/**
 * Says how many sockets a node has just gained or lost, unless that is only noise.
 * @param {string} name
 */
function trendOf(name) {
  const last = samples[samples.length - 1];
  const first = samples.find((it) => it.run === last.run && it.at >= last.at - TREND_MS) ?? last;
  const before = first.sockets.get(name) ?? 0;
  const change = (last.sockets.get(name) ?? 0) - before;
  if (Math.abs(change) <= before / 10) return undefined;
  const text = `${change > 0 ? "+" : "−"}${numbers.format(Math.abs(change))} in the last ${TREND_MS / 1000} s`;
  return html("span", { class: "trend" }, text);
}

/** @param {Member} member */
function addressesOf({ name, address }) {
  return [`Cluster address ${address}`, adminPorts.has(name) && `admin\u00a0port\u00a0${adminPorts.get(name)}`];
}

/** @type {(parts: unknown[]) => Element} */
const detailsLine = (parts) => html("p", { class: "details" }, parts.filter(Boolean).join(" · "));

const unknownSockets = () => html("p", { class: "sockets" }, html("b", {}, "–"), " sockets");

/** @type {(status: Status, member: Member) => Element} */
function socketsOf(status, member) {
  if (!hasKnownSockets(status, member)) return unknownSockets();
  const { name, state, sockets } = member;
  return html(
    "p",
    { class: "sockets" },
    html("b", {}, numbers.format(sockets)),
    sockets === 1 ? " socket " : " sockets ",
    // The cluster counts the sockets of a lost node until it declares that node dead.
    state === "unreachable" ? html("span", { class: "trend" }, "last known") : !isOld(status) && trendOf(name),
  );
}

/** @type {(status: Status, member: Member) => Element} */
function nodeCard(status, member) {
  const { name, role, version, lag } = member;
  const isUnready = name === status.node && member.state === "alive" && !status.ready;
  const state = isUnready ? "not ready" : member.state;
  const behind = lag && lag >= 100 && !hasFailed(member) && `${numbers.format(lag)} log entries behind the leader`;
  const details = [version && `version\u00a0${version}`, role === "learner" && "does not vote", behind];
  const leader = role === "leader" && label("leader", "Leader");
  return html(
    "li",
    { class: `node ${toneOf(state)} ${colourClass(name)}`, "data-node": name },
    html("div", { class: "title" }, html("h3", {}, name), leader, stateLabel(state)),
    detailsLine([...addressesOf(member), ...details]),
    socketsOf(status, member),
    dotsFor(hasKnownSockets(status, member) ? liveSockets(member) : 0),
    status.has_gateway && workersOf(status, member),
  );
}

/**
 * A node without any figure.
 * @param {Member} member
 */
function unknownCard(member) {
  const { name } = member;
  return html(
    "li",
    { class: "node unknown", "data-node": name },
    html("div", { class: "title" }, html("h3", {}, name), stateLabel("unknown")),
    detailsLine(addressesOf(member)),
    unknownSockets(),
    dotsFor(0),
  );
}

/** @param {Status} status */
function showNodes(status) {
  // The scale changes rarely, so that the dots move when the clients do.
  const most = Math.max(0, ...status.members.map((it) => it.sockets));
  const capacity = socketsPerDot * DOTS;
  if (most > capacity || most < capacity / 6) socketsPerDot = roundUp((most * 1.5) / DOTS);
  const isOutdated = isOld(status);
  const scale = `Each dot is ${socketsPerDot === 1 ? "a client's socket" : counted(socketsPerDot, "socket")}`;
  byId("nodes-note").className = isOutdated ? "warning" : "";
  show("nodes-note", isOutdated ? `${status.node} knows no leader, so it can count only its own sockets` : scale);
  show("nodes", ...status.members.map((member) => nodeCard(status, member)));
}

/** @param {Worker[]} workers */
function showWorkerTable(workers) {
  /** @type {(value: number, unit?: string) => Element} */
  const number = (value, unit = "") => html("td", { class: "number" }, numbers.format(value) + unit);
  /** @param {Worker} worker */
  const row = (worker) =>
    html(
      "tr",
      {},
      html("td", { title: worker.name }, worker.name),
      html("td", {}, worker.node),
      html("td", {}, stateLabel(worker.state)),
      number(worker.sockets),
      number(worker.unhandled),
      number(Math.ceil(worker.backlog_bytes / 1000), " kB"),
      number(worker.delay_ms, " ms"),
      html("td", {}, worker.version ?? "?"),
    );
  byId("workers").hidden = workers.length === 0;
  show("workers-heading", `Details of ${counted(workers.length, "worker")}`);
  const troubledFirst = workers.toSorted((a, b) => Number(a.state === "alive") - Number(b.state === "alive"));
  show("worker-rows", ...troubledFirst.map(row));
}

// The chart

const KEY_HEIGHT = 18;
/** A narrower chart has no room for figures beside the names. */
const NARROW = 500;
const TICK_SECONDS = [5, 10, 15, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 10_800, 21_600, 43_200, 86_400];

/** @typedef {{left: number, right: number, top: number, bottom: number, start: number, end: number, step: number,
 *   max: number, x: (at: number) => number, y: (sockets: number) => number}} Frame */

/** @type {(names: string[], sample: Sample) => number} */
const stacked = (names, sample) => sum(names.map((name) => sample.sockets.get(name) ?? 0));

/** @type {(frame: Frame, x: number, name: string) => Element} */
const verticalLine = (frame, x, name) => svg("line", { class: name, x1: x, x2: x, y1: frame.top, y2: frame.bottom });

/** @type {(name: string, width: number) => string} */
const keyText = (name, width) => shortened(name, width < NARROW ? 12 : 24);

/** @param {Frame} frame */
function drawAxes({ left, right, bottom, start, end, step, max, x, y }) {
  const parts = [];
  for (let value = 0; value <= max; value += step) {
    parts.push(svg("line", { class: "grid", x1: left, x2: right, y1: y(value), y2: y(value) }));
    parts.push(svg("text", { x: left - 8, y: y(value) + 4, "text-anchor": "end" }, shortNumbers.format(value)));
  }
  const least = (end - start) / 1000 / Math.max(1.3, (right - left) / 100);
  const seconds = TICK_SECONDS.find((it) => it >= least) ?? Math.ceil(least / 86_400) * 86_400;
  const interval = seconds * 1000;
  const localStart = dateOf(start).getTime() - dateOf(start).getTimezoneOffset() * 60_000;
  for (let at = start + interval - (localStart % interval); at <= end; at += interval) {
    // Rounding must not put a tick into the second before it.
    const date = dateOf(at + 500);
    const time = date.toTimeString().slice(0, seconds < 60 ? 8 : 5);
    const text = seconds < 86_400 ? time : date.toLocaleDateString("en", { month: "short", day: "numeric" });
    parts.push(svg("line", { class: "grid", x1: x(at), x2: x(at), y1: bottom, y2: bottom + 5 }));
    parts.push(svg("text", { x: x(at), y: bottom + 19, "text-anchor": "middle" }, text));
  }
  return parts;
}

/**
 * Stacks a band for each node, with the first one on top. A gap is grey.
 * @type {(frame: Frame, names: string[], isCurrent: boolean) => Element[]}
 */
function drawBands({ x, y, top, bottom }, names, isCurrent) {
  /** @type {Sample[][]} */
  const runs = [];
  samples.forEach((sample, index) => {
    if (sample.run !== samples[index - 1]?.run) runs.push([]);
    runs[runs.length - 1].push(sample);
  });
  const gaps = runs.flatMap((connected, index) => {
    const from = x(connected[connected.length - 1].at);
    const to = x(runs[index + 1]?.[0].at ?? now());
    if (isCurrent && index === runs.length - 1) return [];
    const text = svg("text", { x: (from + to) / 2, y: (top + bottom) / 2, "text-anchor": "middle" }, "no data");
    const area = svg("rect", { class: "gap", x: from, y: top, width: to - from, height: bottom - top });
    return to - from > 56 ? [area, text] : [area];
  });
  /** @type {(connected: Sample[], below: string[]) => string[]} */
  const points = (connected, below) =>
    connected.map((it) => `${x(it.at).toFixed(1)} ${y(stacked(below, it)).toFixed(1)}`);
  const bands = names.map((name, index) => {
    let area = "";
    let edge = "";
    for (const connected of runs) {
      const upper = points(connected, names.slice(index)).join("L");
      const lower = points(connected, names.slice(index + 1)).reverse();
      area += `M${upper}L${lower.join("L")}Z`;
      edge += `M${upper}`;
    }
    const paths = [svg("path", { class: "area", d: area }), svg("path", { class: "edge", d: edge })];
    return svg("g", { class: `band ${colourClass(name)}` }, ...paths);
  });
  return [svg("g", {}, ...bands), svg("g", {}, ...gaps)];
}

/** @param {Frame} frame */
function drawFailures(frame) {
  let freeFrom = -Infinity;
  return samples.flatMap((sample, index) => {
    const failed = index === 0 ? [] : sample.failed.filter((name) => !samples[index - 1].failed.includes(name));
    if (failed.length === 0) return [];
    const x = frame.x(sample.at);
    const line = verticalLine(frame, x, "failure");
    if (x < freeFrom) return [line];
    const text = `${failed.length === 1 ? shortened(failed[0], 16) : counted(failed.length, "node")} lost`;
    freeFrom = x + 160;
    return [line, svg("text", { class: "problem", x, y: frame.top - 7, "text-anchor": "middle" }, text)];
  });
}

/**
 * Names each band at its right end. The figures are those of `sample`.
 * @type {(frame: Frame, names: string[], width: number, sample?: Sample) => Element[]}
 */
function drawKeys({ right, top, bottom, y }, names, width, sample) {
  const last = samples[samples.length - 1];
  let above = top - KEY_HEIGHT;
  return names.map((name, index) => {
    const middle = y(stacked(names.slice(index), last) - stacked([name], last) / 2);
    const lowest = bottom - 5 - (names.length - 1 - index) * KEY_HEIGHT;
    above = Math.min(Math.max(middle, above + KEY_HEIGHT), lowest);
    const sockets = sample?.sockets.get(name);
    const value = sockets === undefined ? "–" : numbers.format(sockets);
    return svg(
      "g",
      { class: `key ${colourClass(name)}` },
      svg("rect", { x: right + 10, y: above - 4, width: 8, height: 8, rx: 2 }),
      svg("text", { x: right + 23, y: above + 4 }, keyText(name, width)),
      width >= NARROW && svg("text", { class: "value", x: width - 2, y: above + 4, "text-anchor": "end" }, value),
    );
  });
}

/** @param {boolean} isCurrent */
function showChart(isCurrent) {
  const names = [...new Set(samples.flatMap((it) => [...it.sockets.keys()]))].sort(naturalOrder);
  byId("history").hidden = names.length === 0;
  if (names.length === 0) return;
  const chart = byId("chart");
  const width = chart.getBoundingClientRect().width;
  const height = Math.max(width < NARROW ? 200 : 240, names.length * KEY_HEIGHT + 110);
  const last = samples[samples.length - 1];
  const peak = Math.max(...samples.map((it) => stacked(names, it)));
  const nameLength = Math.max(...names.map((name) => keyText(name, width).length));
  const keyWidth = 26 + 7.5 * (nameLength + (width < NARROW ? 0 : numbers.format(peak).length + 1));

  const step = roundUp(peak / 5);
  const max = step * Math.max(2, Math.ceil(peak / step));
  const start = samples[0].at;
  const end = Math.max(isCurrent ? last.at : now(), start + 20_000);
  const [left, right, top, bottom] = [44, width - keyWidth, 24, height - 26];
  /** @type {(at: number) => number} */
  const x = (at) => left + ((at - start) / (end - start)) * (right - left);
  /** @type {(sockets: number) => number} */
  const y = (sockets) => bottom - (sockets / max) * (bottom - top);
  const frame = { left, right, top, bottom, start, end, step, max, x, y };

  /** @param {Sample} sample */
  const distance = (sample) => Math.abs(x(sample.at) - (pointerX ?? 0));
  const pointed = pointerX === undefined ? undefined : samples.reduce((a, b) => (distance(b) < distance(a) ? b : a));
  const since = `since ${timeOf(start)}`;
  show("chart-note", pointed ? `At ${timeOf(pointed.at)}` : `Stacked, ${since}`);
  chart.setAttribute("height", String(height));
  chart.setAttribute("aria-label", `The sockets of each node ${since}. Their total was at most ${peak}.`);
  show(
    "chart",
    svg("g", {}, ...drawAxes(frame)),
    ...drawBands(frame, names, isCurrent),
    svg("g", {}, ...drawFailures(frame)),
    svg("g", {}, ...drawKeys(frame, names, width, pointed ?? (isCurrent ? last : undefined))),
    peak === 0 && svg("text", { x: (left + right) / 2, y: y(1.5) + 4, "text-anchor": "middle" }, "No clients so far"),
    pointed && verticalLine(frame, x(pointed.at), "cursor"),
  );
  /** @param {Change} change */
  const row = ({ at, tone, text }) =>
    html("li", { class: tone }, html("time", {}, timeOf(at)), icon(tone), html("span", {}, text));
  show("changes", ...changes.map(row));
}

// The history

/** @type {(at: number, tone: Tone, text: string) => void} */
function noteChange(at, tone, text) {
  changes = [{ at, tone, text }, ...changes].slice(0, MAX_CHANGES);
}

/**
 * The state of each node by its name. If two members share a name, the one that runs counts.
 * @param {Status} status
 */
function statesOf({ members }) {
  const failedFirst = members.toSorted((a, b) => Number(hasFailed(b)) - Number(hasFailed(a)));
  return new Map(failedFirst.map((it) => [it.name, it.state]));
}

/**
 * Workers are missing from a status while their node does not respond, so only the others are compared.
 * @type {(before: Status, after: Status, at: number) => void}
 */
function noteWorkerChanges(before, after, at) {
  /** @type {(status: Status, other: Status) => Worker[]} */
  const onlyIn = (status, other) => {
    const names = new Set(other.workers.map((it) => it.name));
    /** @param {Worker} worker */
    const isUnknown = (worker) => other.workers_unknown.some((reason) => reason.startsWith(`${worker.node} `));
    return status.workers.filter((it) => !names.has(it.name) && !isUnknown(it));
  };
  /** @type {(workers: Worker[], tone: Tone, verb: string) => void} */
  const note = (workers, tone, verb) => {
    if (workers.length === 1) noteChange(at, tone, `The worker ${workers[0].name} has ${verb}`);
    else if (workers.length > 1) noteChange(at, tone, `${counted(workers.length, "worker")} have ${verb}`);
  };
  note(onlyIn(before, after), "stopping", "disconnected");
  note(onlyIn(after, before), "good", "connected");
}

/** @type {(before: Status, after: Status, at: number) => void} */
function noteChanges(before, after, at) {
  const earlier = statesOf(before);
  const current = statesOf(after);
  for (const [name, state] of current) {
    if (!earlier.has(name)) noteChange(at, toneOf(state), `${name} has joined`);
    else if (earlier.get(name) !== state) {
      noteChange(at, toneOf(state), `${name} is ${state === "alive" ? "back" : state}`);
    }
  }
  for (const name of earlier.keys()) {
    if (current.size > 0 && !current.has(name)) noteChange(at, "stopping", `${name} has left`);
  }
  if (after.leader !== null && after.leader !== before.leader)
    noteChange(at, "leader", `${after.leader} is the leader`);
}

/** Keeps three samples for each of 300 intervals: the first, the last, and the one with the most failed nodes. */
function thinSamples() {
  const start = samples[0].at;
  const interval = (samples[samples.length - 1].at - start) / 300;
  /** @type {Sample[][]} */
  const groups = [];
  for (const sample of samples) (groups[Math.floor((sample.at - start) / interval)] ??= []).push(sample);
  samples = groups.flatMap((group) => {
    const worst = group.reduce((a, b) => (b.failed.length > a.failed.length ? b : a));
    return [...new Set([group[0], worst, group[group.length - 1]])];
  });
}

/** @param {Status} status */
function recordStatus(status) {
  const at = now();
  status.members.sort((a, b) => naturalOrder(a.name, b.name));
  status.workers.sort((a, b) => naturalOrder(a.name, b.name));
  if (latest) {
    if (failure !== undefined || isOld(latest.status) || at - latest.at > MAX_PAUSE_MS) run += 1;
    if (failure !== undefined) noteChange(at, "good", `${status.node} responds`);
    noteChanges(latest.status, status, at);
    noteWorkerChanges(latest.status, status, at);
  }
  const sockets = new Map();
  for (const member of status.members) {
    sockets.set(member.name, (sockets.get(member.name) ?? 0) + liveSockets(member));
    if (member.admin_port) adminPorts.set(member.name, member.admin_port);
    if (!colours.has(member.name)) colours.set(member.name, colours.size % COLOURS);
  }
  const failed = [...statesOf(status)].filter(([, state]) => toneOf(state) === "problem").map(([name]) => name);
  if (!isOld(status)) samples.push({ at, run, sockets, failed });
  if (samples.length > MAX_SAMPLES) thinSamples();
  latest = { status, at };
  failure = undefined;
}

/** @param {string} reason */
function recordFailure(reason) {
  if (latest && failure === undefined) noteChange(now(), "unknown", `No response from ${latest.status.node}`);
  failure = reason;
}

// Polling

function currentStatus() {
  if (latest === undefined || failure !== undefined || now() - latest.at > MAX_AGE_MS) return undefined;
  return latest.status;
}

function isLive() {
  const status = currentStatus();
  return status !== undefined && !isOld(status);
}

function render() {
  const status = currentStatus();
  byId("source").className = isLive() ? "good" : "";
  byId("cluster").hidden = !latest?.status.members.length;
  if (status) {
    show("source", isLive() ? `Live, as ${status.node} sees it` : `As ${status.node} sees it, without a leader`);
    showSummary(status);
    showNodes(status);
  } else {
    show("source", latest && `Last response at ${timeOf(latest.at)}`);
    showSilence();
    show("nodes-note");
    show("nodes", ...(latest?.status.members ?? []).map(unknownCard));
  }
  showWorkerTable(status?.workers ?? []);
  show("versions", status && `Feature level ${status.feature_level}`);
  showChart(isLive());
}

/** @returns {Promise<Status | string>} the status, or the reason why there is none */
async function fetchStatus() {
  const signal = AbortSignal.timeout(TIMEOUT_MS);
  try {
    const response = await fetch(STATUS_URL, { signal, cache: "no-store", redirect: "error" });
    if (!response.ok) return `The status request failed with HTTP ${response.status}`;
    const status = await response.json();
    const lists = ["members", "problems", "warnings", "workers", "workers_unknown"];
    return lists.every((list) => Array.isArray(status[list])) ? status : "The response is not a status";
  } catch (error) {
    if (signal.aborted) return `The status request got no response within ${TIMEOUT_MS / 1000} s`;
    return error instanceof SyntaxError ? "The response is not a status" : "The connection has failed";
  }
}

let latestPoll = 0;

/** Starts a loop of requests, which replaces the earlier one. */
async function poll() {
  const own = (latestPoll += 1);
  while (own === latestPoll) {
    const sentAt = now();
    const result = await fetchStatus();
    if (own !== latestPoll) return;
    if (typeof result === "string") recordFailure(result);
    // An old response may have waited while the tab was frozen.
    else if (now() - sentAt <= MAX_AGE_MS) recordStatus(result);
    render();
    await new Promise((resolve) => setTimeout(resolve, POLL_INTERVAL_MS));
  }
}

/** @param {PointerEvent} event */
function pointAt(event) {
  pointerX = event.type === "pointerleave" ? undefined : event.clientX - byId("chart").getBoundingClientRect().left;
  showChart(isLive());
}

byId("chart").addEventListener("pointermove", pointAt);
byId("chart").addEventListener("pointerleave", pointAt);
addEventListener("resize", render);
// Browsers pause the timers of a tab in the background, so it returns with old figures.
document.addEventListener("visibilitychange", () => {
  if (document.hidden) return;
  render();
  void poll();
});
// After a laptop's sleep, no event says that the figures are old.
setInterval(() => {
  if (currentStatus() === undefined) render();
}, POLL_INTERVAL_MS);
render();
void poll();
