// The script of the demo page. `demo.rs` is the other side. All that users have typed is inserted as text, never as HTML.

/**
 * @typedef {{node: string, address: string, series: number, number: number}} Tick
 * @typedef {{name: string, up: boolean, votes: boolean, leader: boolean, own: boolean}} Member
 * @typedef {{from: string, text: string, node: string, to?: string, id?: string}} Message
 * @typedef {{name: string, room: string, team: string}} Identity
 * @typedef {{room: string, count: number, members?: {user: string}[] | null, joined?: {user: string}[], left?: string[]}} Presence
 */

(() => {
  "use strict";

  const NAMESPACE = "/relay-demo";
  /** Every page is in this room. The setting `presence.rooms` must have it. */
  const ONLINE_ROOM = "demo:online";
  /** A node that does not answer for this long has failed, even if its connection is still open. */
  const SILENCE_MS = 3000;
  const ASK_NODES_EVERY_MS = 400;
  const SHOWN_TICKS = 160;
  /** The page and the cluster use these rooms themselves. */
  const RESERVED_ROOM = /^(demo|presence|flotilla):/;
  /** A request that has failed with one of these errors may succeed later. */
  const TEMPORARY_ERRORS = ["NoQuorum", "Timeout", "Draining", "Overloaded"];

  const $ = (/** @type {string} */ id) => /** @type {HTMLInputElement} */ (document.getElementById(id));
  const sleep = (/** @type {number} */ ms) => new Promise((resolve) => setTimeout(resolve, ms));
  const randomText = () => Math.random().toString(36).slice(2);

  /** @param {string} tag @param {string} className @param {(string | Node)[]} children */
  function element(tag, className, ...children) {
    const made = document.createElement(tag);
    made.className = className;
    made.append(...children);
    return made;
  }

  /** @type {typeof import("socket.io-client").io | undefined} */
  const io = Reflect.get(window, "io");
  if (!io) {
    $("problem").hidden = false;
    $("cluster").hidden = $("chat").hidden = true;
    $("state").textContent = "no client";
    return;
  }

  // The connection. The official client knows one address, so without a load balancer the page has to choose the next.

  /** The address for clients of each node, by its name. */
  const addresses = /** @type {Map<string, string>} */ (new Map());
  let host = location.host;
  let socket = io(NAMESPACE, { transports: ["websocket", "polling"], tryAllTransports: true, reconnection: false, timeout: SILENCE_MS });
  let hasDemo = true;
  /** When the connection was lost, until the page knows at which node it has arrived. */
  let lostAt = /** @type {number | undefined} */ (undefined);
  let retry = /** @type {ReturnType<typeof setTimeout> | undefined} */ (undefined);

  /** @param {number} pause */
  function tryNextNode(pause) {
    showState();
    clearTimeout(retry);
    retry = setTimeout(() => {
      const hosts = [...new Set([location.host, ...addresses.values()])];
      host = hosts[(hosts.indexOf(host) + 1) % hosts.length];
      Reflect.set(socket.io, "uri", `${location.protocol}//${host}`);
      // The same socket presents its id and its last offset to the next node.
      socket.connect();
    }, pause);
  }

  function listen() {
    socket.on("connect", () => {
      showState();
      if (!socket.recovered) joined = undefined;
      void sendWaiting();
      if (hasDemo) void watchNodes();
    });
    socket.on("disconnect", (reason) => {
      lostAt ??= performance.now();
      $("online").classList.add("stale");
      const own = members.find((member) => member.own);
      if (own) report(`This page has lost its connection to ${own.name}.`);
      members = members.map((member) => ({ ...member, leader: false, own: false }));
      showTiles();
      tryNextNode(0);
      // The page's own address may be a load balancer, so it comes first, unless the page has just given up on it.
      if (String(reason) !== "forced close") host = "";
    });
    socket.on("connect_error", (error) => {
      if (error.message === "Invalid namespace" && hasDemo && addresses.size === 0) return becomePlainChat();
      void probeNodes();
      tryNextNode(300);
    });
    socket.on("tick", countTick);
    socket.on("presence", showOnline);
    socket.on("msg", (data) => {
      // Any client can send any data to a room. Show only messages with the fields that this page sends.
      const { from, text, node, to = "" } = Object(data);
      if ([from, text, node, to].every((part) => typeof part === "string")) showMessage(data);
    });
  }

  /** For a program that serves this page with the relay's events alone. */
  function becomePlainChat() {
    hasDemo = false;
    for (const part of [$("cluster"), $("presence"), ...document.querySelectorAll(".teams")]) part.toggleAttribute("hidden", true);
    socket = socket.io.socket("/");
    listen();
    socket.connect();
  }

  function showState() {
    $("node").textContent = host;
    $("state").className = socket.connected ? "up" : "";
    $("state").textContent = socket.connected ? `socket ${socket.id}` : "looking for a node";
    $("moved").hidden = !socket.connected || host === location.host;
    $("own-address").setAttribute("href", `//${host}/${location.search}`);
    $("own-address").textContent = `Open the page at ${host} instead.`;
  }

  /**
   * Each event of the relay is acked with its result or with an error.
   * @param {string} event @param {unknown[]} args
   */
  async function ask(event, ...args) {
    // The client would buffer the event, and might send it on a new socket that has no rooms yet.
    if (!socket.connected) throw new Error("the page is not connected");
    const answer = await socket.timeout(15_000).emitWithAck(event, ...args);
    if (answer?.error) throw new Error(answer.message ?? answer.error, { cause: answer.error });
    return answer;
  }

  // The nodes.

  let members = /** @type {Member[]} */ ([]);
  /** Whether the page knows the state of the nodes from a node, from its own requests to them, or not at all. */
  let source = /** @type {"node" | "probes" | "nothing"} */ ("nothing");
  /** Why no message can be sent, or an empty string. */
  let outage = "";
  let isProbing = false;

  async function watchNodes() {
    const { engine } = socket.io;
    while (engine.readyState === "open") {
      try {
        showMembers(await socket.timeout(SILENCE_MS).emitWithAck("nodes"), "node");
      } catch {
        engine.close();
        return;
      }
      await sleep(ASK_NODES_EVERY_MS);
    }
  }

  /** A node without a majority refuses clients but still serves this page, which tells it from a dead node. */
  async function probeNodes() {
    if (isProbing || addresses.size === 0) return;
    isProbing = true;
    const probed = await Promise.all(members.map(async (member) => ({ ...member, up: await responds(member) })));
    isProbing = false;
    if (socket.connected) return;
    if (probed.some(({ up }) => up)) return showMembers(probed, "probes");
    source = "nothing";
    showOutage("This browser cannot reach any node. Check its network connection, and that the nodes are running.");
    showTiles();
  }

  /** @param {Member} member */
  function responds({ name }) {
    const options = /** @type {RequestInit} */ ({ method: "HEAD", mode: "no-cors", cache: "no-store", signal: AbortSignal.timeout(SILENCE_MS) });
    return addresses.has(name) && fetch(`//${addresses.get(name)}/`, options).then(() => true, () => false);
  }

  /** @param {Member[]} seen @param {"node" | "probes"} from */
  function showMembers(seen, from) {
    source = from;
    // A node that has lost its data is a member twice for a while. The one that is up counts.
    const byName = new Map([...seen].sort((a, b) => Number(a.up) - Number(b.up)).map((member) => [member.name, member]));
    const before = new Map(members.map((member) => [member.name, member]));
    members = [...byName.values()].sort((a, b) => a.name.localeCompare(b.name, "en", { numeric: true }));
    const voters = members.filter(({ votes }) => votes);
    const running = voters.filter(({ up }) => up).length;
    const missing = Math.floor(voters.length / 2) + 1 - running;
    if (missing > 0) members = members.map((member) => ({ ...member, leader: false }));
    for (const { name, up, leader, own } of members) {
      const old = before.get(name);
      if (old && old.up !== up) report(`${name} is ${up ? "back" : "down"}.`);
      if (leader && name !== lastLeader) report(`${name} leads the cluster.`);
      if (leader) lastLeader = name;
      if (own && !old?.own) reportArrival(name);
    }
    const advice = `Start ${missing === 1 ? "another node" : `${missing} more nodes`}.`;
    showOutage(missing > 0 ? `Only ${running} of ${voters.length} voting nodes ${running === 1 ? "is" : "are"} running, so messages wait for a majority. ${advice}` : "");
    showTiles();
  }

  let lastLeader = "";

  /** @param {string} text */
  function showOutage(text) {
    if (text === outage) return;
    outage = text;
    if (text) report(text);
    $("outage").textContent = text;
    $("outage").hidden = !text;
    $("kill").hidden = Boolean(text);
  }

  function showTiles() {
    $("nodes").replaceChildren(...members.map(tile));
  }

  /** @param {Member} member */
  function roleOf({ up, leader }) {
    if (source === "nothing") return "unknown";
    if (!up) return "down";
    if (outage) return "waiting";
    if (source === "probes" || !socket.connected) return "unknown";
    return leader ? "leader" : "follower";
  }

  /** @param {Member} member */
  function tile(member) {
    const { name, own } = member;
    const role = roleOf(member);
    const made = element("div", `tile ${role}${own ? " own" : ""}`, element("b", "", name));
    const last = lastTicks.get(name);
    made.append(
      element("span", "role", role === "leader" ? "★ leader" : role),
      element("span", "", last ? `tick ${last.number}` : ""),
      element("span", "mark", own ? "this page" : ""),
    );
    made.dataset.node = name;
    return made;
  }

  /** @param {string} node */
  function reportArrival(node) {
    if (lostAt === undefined) return report(`This page is connected to ${node}.`);
    const moved = `This page went on at ${node} after ${((performance.now() - lostAt) / 1000).toFixed(1)} s`;
    report(socket.recovered ? `${moved}, with the same socket.` : `${moved}, with a new socket: the old one had ended.`);
    lostAt = undefined;
  }

  /** @param {string} text */
  function report(text) {
    $("events").prepend(element("li", "", element("time", "", new Date().toLocaleTimeString("en-GB")), text));
    $("events").children[50]?.remove();
  }

  // The ticker.

  const counts = { received: 0, missed: 0, doubled: 0 };
  /** The latest tick of each node. */
  const lastTicks = /** @type {Map<string, Tick>} */ (new Map());
  /** The highest number of each series. */
  const highest = /** @type {Map<number, number>} */ (new Map());

  /** @param {Tick} tick */
  function countTick(tick) {
    // A node's first series may have begun before this page came. The page must see later ones from their start.
    const last = highest.get(tick.series) ?? (lastTicks.has(tick.node) ? 0 : tick.number - 1);
    const gap = Math.max(tick.number - last - 1, 0);
    counts.received += 1;
    counts.missed += gap;
    counts.doubled += tick.number <= last ? 1 : 0;
    highest.set(tick.series, Math.max(last, tick.number));
    lastTicks.set(tick.node, tick);
    addresses.set(tick.node, tick.address);

    for (const [name, count] of Object.entries(counts)) {
      $(name).textContent = String(count);
      $(name).className = name !== "received" && count > 0 ? "wrong" : "";
    }
    for (let left = Math.min(gap, SHOWN_TICKS); left > 0; left--) $("ticks").append(element("i", "missed"));
    // The cluster replays ticks before it answers the page's first question.
    $("ticks").append(element("i", lostAt === undefined ? "" : "replayed"));
    while ($("ticks").children.length > SHOWN_TICKS) $("ticks").firstElementChild?.remove();
  }

  // Who is online.

  /** The names of the users. `undefined` before the first list, and while the cluster sends only their number. */
  let online = /** @type {Set<string> | undefined} */ (undefined);

  /** @param {string} name */
  async function goOnline(name) {
    // If the nodes require tokens, the token names the user.
    const setUser = ask("user", name).catch((error) => (error.cause === "Forbidden" ? undefined : Promise.reject(error)));
    await Promise.all([setUser, ask("join", ONLINE_ROOM), ask("join", `presence:${ONLINE_ROOM}`)]);
    // With presence, the list comes before the ack of a later emit.
    await ask("dm", socket.id, null);
    if ($("count").textContent === "") explainOnline("no-presence");
  }

  /** @param {Presence} packet */
  function showOnline({ room, count, members: list, joined: added = [], left = [] }) {
    if (room !== ONLINE_ROOM) return;
    const before = online;
    const names = new Set(list === undefined ? before : list?.map(({ user }) => user));
    for (const { user } of added) names.add(user);
    for (const user of left) names.delete(user);
    online = list === null || (!list && !before) ? undefined : names;
    if (before && online) {
      for (const name of names) if (!before.has(name)) report(`${name} is online.`);
      for (const name of before) if (!names.has(name)) report(`${name} is offline.`);
    }
    $("count").textContent = String(count);
    $("online").classList.remove("stale");
    $("online").replaceChildren(...[...(online ?? [])].sort((a, b) => a.localeCompare(b)).map((name) => element("li", "", name)));
    explainOnline(online ? "listed" : "counted");
  }

  /** @param {"listed" | "counted" | "no-presence"} shown */
  function explainOnline(shown) {
    for (const line of $("presence").querySelectorAll("p")) line.hidden = line.id !== shown;
  }

  // The chat.

  /** What the cluster knows about this user. */
  let joined = /** @type {Identity | undefined} */ (undefined);
  /** The rooms that the socket may be in. A join that was not confirmed may still have happened. */
  const possibleRooms = /** @type {Set<string>} */ (new Set());
  /** The messages that wait to be sent, the oldest first. */
  const unsent = /** @type {(() => Promise<void>)[]} */ ([]);
  let isSending = false;
  /** What the user has last submitted. The form may have half of the next choice. */
  let chosen = { name: "", room: "", team: "" };
  /** The placeholders of own messages that have neither come back nor been acknowledged, by id. */
  const unshown = /** @type {Map<string | undefined, HTMLElement>} */ (new Map());

  const valueOf = (/** @type {string} */ id) => $(id).value.trim();
  const readForm = () => ({ name: valueOf("name"), room: valueOf("room"), team: valueOf("team") });
  const ownNode = () => (hasDemo ? members.find(({ own }) => own)?.name : host);

  /** Applies the user's last choice, and then sends the messages. One request follows the other, so that they keep their order. */
  async function sendWaiting() {
    if (isSending) return;
    isSending = true;
    while (joined !== chosen || unsent.length > 0) {
      // The label of a message must name the node that takes it.
      if (!socket.connected || !ownNode() || outage) await sleep(100);
      else if (joined !== chosen) await enter(chosen);
      else await unsent.shift()?.();
    }
    isSending = false;
  }

  /** @param {Identity} identity */
  async function enter(identity) {
    const { name, room, team } = identity;
    try {
      for (const other of [...possibleRooms].filter((it) => it !== room)) {
        await ask("leave", other);
        possibleRooms.delete(other);
      }
      possibleRooms.add(room);
      await Promise.all([ask("login", name), hasDemo && ask("team", team), ask("join", room), hasDemo && goOnline(name)]);
      const others = (await ask("who", room)).length - 1;
      joined = identity;
      sessionStorage.setItem("name", name);
      sessionStorage.setItem("team", team);
      if (room !== roomOfAddress()) history.replaceState(null, "", `?${new URLSearchParams({ room })}`);
      showState();
      note(`You are ${name} in ${room}, with ${others} other${others === 1 ? "" : "s"}.${hasDemo ? ` Your team is ${team}.` : ""}`);
    } catch (error) {
      const { cause, message } = /** @type {Error} */ (error);
      // Without a cause, the connection was lost or the ack is late.
      if (cause === undefined || TEMPORARY_ERRORS.includes(String(cause))) return void (await sleep(300));
      joined = identity;
      note(`Could not join ${room}: ${message}`);
    }
  }

  /** @param {Identity} identity @returns {boolean} whether its room is allowed */
  function choose(identity) {
    if (RESERVED_ROOM.test(identity.room)) {
      note(`Choose another room: the name ${identity.room} is reserved.`);
      return false;
    }
    chosen = identity;
    void sendWaiting();
    return true;
  }

  /** @param {string} text @param {Identity} sender */
  function say(text, { name, room }) {
    const [choice, user] = [$("to").value, valueOf("user")];
    if (choice === "user" && online && !online.has(user)) return note(`Not sent, because ${user} is not online: ${text}`);
    const id = randomText();
    const placeholder = element("li", "note pending", `Sending: ${text}`);
    const fail = (/** @type {string} */ why) => unshown.delete(id) && placeholder.replaceWith(element("li", "note", `${why}: ${text}`));
    unshown.set(id, placeholder);
    append(placeholder);
    unsent.push(async () => {
      /** @type {Message} */
      const message = { from: name, text, node: ownNode() ?? host, id };
      try {
        if (choice === "room") {
          await ask("room", room, message);
        } else {
          message.to = choice === "user" ? user : `team ${choice}`;
          if (choice === "user" && !online && hasDemo && !(await ask("exists", user))) return void fail(`Not sent, because ${user} is not online`);
          // A session filter selects the recipients on all nodes.
          await ask("tell", choice === "user" ? { username: user } : { team: choice }, message);
        }
        // The sender need not be among the recipients.
        if (unshown.has(id)) showMessage(message);
      } catch (error) {
        fail(`Not confirmed (${/** @type {Error} */ (error).message})`);
      }
    });
    void sendWaiting();
  }

  /** @param {Message} message */
  function showMessage({ from, text, node, to, id }) {
    unshown.get(id)?.remove();
    unshown.delete(id);
    const team = /^team (red|blue)$/.exec(to ?? "")?.[1] ?? "";
    const recipient = to ? element("em", team, `to ${to}`) : "";
    append(element("li", "", element("b", "", from), recipient, text, element("small", "", `via\u00a0${node}`)));
  }

  const note = (/** @type {string} */ text) => append(element("li", "note", text));

  /** @param {HTMLElement} line */
  function append(line) {
    const list = $("messages");
    const wasAtEnd = list.scrollHeight - list.scrollTop - list.clientHeight < 40;
    list.append(line);
    while (list.children.length > 500) list.firstElementChild?.remove();
    if (wasAtEnd) list.scrollTop = list.scrollHeight;
  }

  $("name").value = sessionStorage.getItem("name") ?? `guest-${randomText().slice(0, 4)}`;
  const roomOfAddress = () => new URLSearchParams(location.search).get("room")?.trim() || "lobby";
  $("room").value = roomOfAddress();
  $("team").value = sessionStorage.getItem("team") ?? "red";
  if (!choose(readForm())) {
    $("room").value = "lobby";
    choose(readForm());
  }
  $("team").addEventListener("change", () => choose({ ...chosen, team: valueOf("team") }));
  $("who").addEventListener("submit", (event) => {
    event.preventDefault();
    choose(readForm());
  });
  $("to").addEventListener("change", () => {
    $("user").required = $("to").value === "user";
    $("user").hidden = !$("user").required;
  });
  $("say").addEventListener("submit", (event) => {
    event.preventDefault();
    const text = $("text").value.trim();
    if (!text) return;
    $("text").value = "";
    say(text, chosen);
  });
  listen();
})();
