// The live map: zones, their nodes, and the keyspaces that each node leads.

import { report, watchPeers } from "../api.js";
import { badge, button, element, fill, heading, hint, keyspaceLink, link, notice, Table, update } from "../dom.js";
import { count, duration, micros, plural } from "../format.js";

/** @import { Message } from "../api.js" */
/** @import { Tone } from "../dom.js" */

/** With more keyspaces, leaders are drawn as dots. */
const NAMED_LEADERS_MAX = 40;
const RECONNECT_PAUSE_MS = 250;
/** The pause between two reports. After a change of a node, it is shorter for a while. */
const LEADERS_PACE = { calmMs: 3000, busyMs: 250, busyForMs: 3000 };
const INCIDENTS_PACE = { calmMs: 10_000, busyMs: 2000, busyForMs: 30_000 };
/** A replica counts as current with this lag, because under load some entries are always on their way. */
export const ENTRIES_IN_FLIGHT = 10;

/** @type {Record<string, [Tone, string]>} */
const STATES = {
  PEER_STATE_ALIVE: ["good", "up"],
  PEER_STATE_SICK: ["warn", "stalled"],
  PEER_STATE_SILENT: ["bad", "no answer"],
  PEER_STATE_GONE: ["bad", "gone"],
};

class ClusterMap {
  element = element("div", {});
  /** @type {Map<string, Message>} */
  peers = new Map();
  /** @type {Map<string, string>} */
  names = new Map();
  /** @type {Message} */
  overview = {};
  /** The leaders that were drawn last. */
  #leaders = "";

  /** @param {(zone: string) => void} askWhatIf */
  constructor(askWhatIf) {
    this.askWhatIf = askWhatIf;
  }

  /** @param {string} id */
  name(id) {
    return this.names.get(id) ?? `node ${id}`;
  }

  /** @param {Message} node @returns {[Tone, string]} */
  #state(node) {
    const state = STATES[this.peers.get(node.id)?.state] ?? ["", "not met"];
    return state[0] === "good" && node.health === "NODE_HEALTH_SICK" ? ["warn", "degraded"] : state;
  }

  /** @param {string} zone */
  #isLost(zone) {
    /** @type {Message[]} */
    const nodes = this.overview.nodes;
    return nodes.every((node) => node.zone !== zone || this.#state(node)[0] === "bad");
  }

  draw() {
    /** @type {Message[]} */
    const nodes = this.overview.nodes ?? [];
    if (!nodes.length) return;
    const zones = Map.groupBy(nodes, (node) => node.zone);
    const cards = [...zones].sort().map(([zone, nodes]) => this.#zone(zone, nodes));
    const leaders = this.keyspaces()
      .map((keyspace) => keyspace.leader)
      .join();
    const isAnimated = leaders !== this.#leaders && !matchMedia("(prefers-reduced-motion)").matches;
    this.#leaders = leaders;
    const before = isAnimated && this.#leaderPlaces();
    update(this.element, this.#verdict(nodes), element("div", { className: "map" }, cards));
    if (!before) return;
    for (const [name, { chip, x, y, node }] of this.#leaderPlaces()) {
      const from = before.get(name);
      if (!from || (from.node === node && from.x === x && from.y === y)) continue;
      const path = { translate: [`${from.x - x}px ${from.y - y}px`, "0 0"] };
      chip.animate(path, { duration: 700, easing: "ease-out" });
    }
  }

  /** Where each leader is drawn now, also in the middle of a move. */
  #leaderPlaces() {
    const origin = this.element.querySelector(".map")?.getBoundingClientRect();
    const chips = /** @type {NodeListOf<HTMLElement>} */ (this.element.querySelectorAll(".leader"));
    const places = [...chips].map((chip) => {
      const { x, y } = chip.getBoundingClientRect();
      const place = { chip, x: x - (origin?.x ?? 0), y: y - (origin?.y ?? 0), node: chip.dataset.node };
      return /** @type {const} */ ([chip.title, place]);
    });
    return new Map(places);
  }

  /** @returns {Message[]} */
  keyspaces() {
    return this.overview.keyspaces ?? [];
  }

  /** @param {Message[]} nodes */
  #verdict(nodes) {
    // The states of the nodes are newer than the leaders and the risks.
    const down = nodes.filter((node) => this.#state(node)[0] === "bad").map((node) => node.id);
    const stopped = this.keyspaces().filter(({ leader }) => !leader || down.includes(leader)).length;
    const atRisk = this.keyspaces().filter((keyspace) => keyspace.risks).length;
    const text = `${nodes.length - down.length} of ${plural(nodes.length, "node")} up. `;
    if (stopped) return notice("bad", text, `${plural(stopped, "keyspace")} without a leader that answers.`);
    if (atRisk) return notice("warn", text, `${plural(atRisk, "keyspace")} at risk.`);
    if (down.length) return notice("warn", text);
    return notice("good", text, "Every keyspace has a leader, and every voter is current.");
  }

  /** @param {string} zone @param {Message[]} nodes */
  #zone(zone, nodes) {
    const tones = nodes.map((node) => this.#state(node)[0]);
    /** @type {[Tone, string]} */
    let state = ["warn", "degraded"];
    if (tones.every((tone) => tone === "good")) state = ["good", "up"];
    if (this.#isLost(zone)) state = ["bad", "lost"];
    /** @type {Message[]} */
    const distances = this.overview.distances ?? [];
    const trips = distances
      .filter((it) => it.zone !== it.other_zone && [it.zone, it.other_zone].includes(zone))
      .filter((it) => !this.#isLost(it.zone) && !this.#isLost(it.other_zone))
      .map((it) => [`Round trip to ${it.zone === zone ? it.other_zone : it.zone}`, micros(it.round_trip_us)])
      .map((texts) =>
        element(
          "li",
          {},
          texts.map((text) => element("span", {}, text)),
        ),
      );
    const whatIf = button("What if this zone is lost?", () => this.askWhatIf(zone));
    whatIf.ariaLabel = `What if ${zone} is lost?`;
    return element(
      "section",
      { className: `card zone ${state[0]}`, ariaLabel: zone },
      element("h2", {}, zone, badge(...state)),
      nodes.map((node) => this.#node(node)),
      element("ul", { className: "trips" }, trips),
      whatIf,
    );
  }

  /** @param {Message} node */
  #node(node) {
    const [tone, state] = this.#state(node);
    const led = this.keyspaces().filter((keyspace) => keyspace.leader === node.id);
    const isNamed = this.keyspaces().length <= NAMED_LEADERS_MAX;
    const chips = led.map(({ name }) => {
      const chip = element("span", { className: isNamed ? "leader" : "leader dot", title: name }, isNamed && name);
      chip.dataset.node = node.id;
      return chip;
    });
    const lag = worstLag(this.keyspaces(), node.id);
    const progress = tone === "bad" ? "" : lag ? `${count(lag.entries)} entries behind` : "current";
    const duty = roleBadge(node) || element("span", {}, `leads ${led.length}`);
    return element(
      "div",
      { className: `node ${tone}` },
      element("p", {}, element("strong", {}, this.name(node.id)), badge(tone, state)),
      element("p", { className: "muted" }, duty, element("span", {}, progress)),
      element("div", { className: "leaders" }, chips),
    );
  }
}

/**
 * Names an arbiter or a reader. Other nodes get no badge.
 * @param {Message} node
 */
export function roleBadge(node) {
  return node.role && badge("", node.role.replace("MEMBER_ROLE_", "").toLowerCase());
}

/**
 * The replica of a node that is furthest behind its leader.
 * @param {Message[]} keyspaces
 * @param {string} node
 */
export function worstLag(keyspaces, node) {
  let worst = null;
  for (const { name, lags } of keyspaces) {
    const entries = Number(lags?.find((/** @type {Message} */ lag) => lag.node_id === node)?.entries ?? 0);
    if (entries > (worst?.entries ?? ENTRIES_IN_FLIGHT)) worst = { name, entries };
  }
  return worst;
}

/** @param {string} zone @param {Message[]} outlooks @param {ClusterMap} cluster */
function whatIf(zone, outlooks, cluster) {
  const stops = outlooks.filter((it) => !it.leader_then);
  const misses = outlooks.filter((it) => it.leader_then && it.broken);
  const moves = outlooks.filter((it) => it.leader_then && it.leader_then !== it.leader_now);
  /** @param {Message} it @param {string} when */
  const slowest = (it, when) =>
    Math.max(0, ...(it.writes ?? []).map((/** @type {Message} */ w) => Number(w[when] ?? 0)));
  /** @type {Table<Message>} */
  const table = new Table(
    [
      { title: "Keyspace", cell: (it) => keyspaceLink(it.name) },
      { title: "Owner", cell: (it) => it.owner },
      { title: "New leader", cell: (it) => (it.leader_then ? cluster.name(it.leader_then) : badge("bad", "stops")) },
      { title: "Voters left", cell: (it) => `${it.voters_left?.length ?? 0}, needs ${it.quorum}` },
      {
        title: "Slowest write",
        cell: (it) => it.leader_then && `${micros(slowest(it, "now_us"))} → ${micros(slowest(it, "then_us"))}`,
      },
      { title: "Objectives that break", cell: (it) => it.broken?.join("; ") },
    ],
    "No leader would move.",
  );
  const summary = `${plural(stops.length, "keyspace")} would stop, ${misses.length} would miss an objective, and ${plural(moves.length, "leader")} would move.`;
  const tone = stops.length ? "bad" : misses.length ? "warn" : "good";
  return [
    heading(`If ${zone} is lost`),
    notice(tone, summary),
    table.show([...new Set([...stops, ...misses, ...moves])]),
  ];
}

/** @param {Message} [incident] */
function latestIncident(incident) {
  if (!incident) return null;
  const text = ` ${incident.causes.join(", ")}. Longest time without writes: ${duration(incident.rto_ms)}.`;
  const title = link(incident.ended_at_ms ? "Latest incident" : "Open incident", "incident", { id: incident.id });
  return hint(title, ":", text);
}

/** @param {import("../page.js").Page} page */
export function map(page) {
  const [outlook, incident] = [element("div", { ariaLive: "polite" }), element("div", {})];
  const cluster = new ClusterMap((zone) =>
    page.attempt(async () => {
      fill(outlook, whatIf(zone, (await report("what-if", { lost: [zone] })).keyspaces ?? [], cluster));
      outlook.firstElementChild?.scrollIntoView({ block: "nearest" });
    }),
  );
  /** @type {Table<Message[]>} */
  const risks = new Table(
    [
      {
        title: "Keyspaces",
        cell: (all) => [keyspaceLink(all[0].name), all.length > 1 && ` and ${all.length - 1} more`],
      },
      { title: "Risk", cell: (all) => all[0].risks.join("; ") },
    ],
    "No keyspace is at risk.",
  );
  page.show("Map", cluster.element, incident, outlook, heading("At risk"), risks.element);
  let [states, changedAt] = ["", 0];
  /** @param {typeof LEADERS_PACE} pace */
  const pauseOf = (pace) => () => (Date.now() < changedAt + pace.busyForMs ? pace.busyMs : pace.calmMs);
  /** @param {Message[]} peers */
  const showPeers = (peers) => {
    cluster.peers = new Map(peers.map((peer) => [peer.node_id, peer]));
    const previous = states;
    states = peers.map((peer) => peer.state).join();
    if (states !== previous) cluster.draw();
    if (states !== previous && previous) {
      changedAt = Date.now();
      page.endPauses();
    }
    return page.isOpen && !document.hidden;
  };
  page.repeat(RECONNECT_PAUSE_MS, () => watchPeers(showPeers));
  page.repeat(pauseOf(LEADERS_PACE), async () => {
    cluster.overview = await report("overview");
    cluster.draw();
    const atRisk = cluster.keyspaces().filter((keyspace) => keyspace.risks);
    risks.show([...Map.groupBy(atRisk, (keyspace) => keyspace.risks.join()).values()]);
  });
  page.repeat(30_000, async () => {
    for (const { member } of (await report("activity")).nodes) cluster.names.set(member.id, member.name);
    cluster.draw();
  });
  page.repeat(pauseOf(INCIDENTS_PACE), async () => {
    // Only root may see incidents. The map works without them.
    const answer = await report("incidents").catch(() => null);
    update(incident, latestIncident(answer?.incidents?.[0]));
  });
}
