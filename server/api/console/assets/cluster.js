// The live state of the cluster, and the words for it. All pages take their words from here.

import { members, report, watchPeers } from "./api.js";
import { badge, element, link, notice } from "./dom.js";
import { count, duration, size } from "./format.js";

/** @import { Message } from "./api.js" */
/** @typedef {[import("./dom.js").Tone, string]} State */
/**
 * The pause between two reports. After a change of a node, it is shorter for a while.
 * @typedef {{calmMs: number, busyMs: number, busyForMs: number}} Pace
 */

const RECONNECT_PAUSE_MS = 250;
/** @type {Pace} */
export const PLACEMENT_PACE = { calmMs: 4000, busyMs: 250, busyForMs: 3000 };
/** A replica counts as current with this lag, because under load some entries are always on their way. */
const ENTRIES_IN_FLIGHT = 10;

/** @type {State} */
const UNKNOWN = ["", "unknown"];
/** Stands for the findings if no node has sent them. */
export const NO_VERDICT = { kind: "Unknown", severity: "SEVERITY_UNKNOWN", text: "No node has judged the cluster" };

/** The words for faults are those of an incident's causes. @type {Record<string, State>} */
const STATES = {
  PEER_STATE_ALIVE: ["good", "up"],
  PEER_STATE_SICK: ["warn", "stalled"],
  PEER_STATE_SILENT: ["bad", "no answer"],
  PEER_STATE_GONE: ["bad", "process gone"],
};

/** @param {Message} finding @returns {import("./dom.js").Tone} */
export function toneOf({ severity }) {
  return severity === "SEVERITY_CRITICAL" ? "bad" : "warn";
}

/** Asks a node to judge the cluster. A verdict that does not arrive is a finding too. @returns {Promise<Message[]>} */
export async function fetchFindings() {
  try {
    return (await report("findings")).findings ?? [];
  } catch {
    return [NO_VERDICT];
  }
}

/** @param {Message} finding */
export function describe({ keyspace, node_id, text }) {
  return [keyspace && `keyspace ${keyspace}`, node_id && `node ${node_id}`, text].filter(Boolean).join(": ");
}

export class Cluster {
  /** By member id. @type {Map<string, Message>} */
  peers = new Map();
  /** @type {Message} */
  overview = {};
  /** What to draw again when the state changes. @type {(() => void)[]} */
  views = [];
  /** The most severe come first. @type {Message[]} */
  findings = [];
  /** @type {Map<string, Message[]>} */
  #findingsByKeyspace = new Map();
  #states = "";
  #changedAt = 0;
  /** How often the states of the nodes have changed. A report that was asked for before a change may be wrong. */
  changes = 0;
  /** The value of `changes` when the findings were asked for. */
  #judgedAfter = 0;
  #peersSource;
  /** @type {import("./page.js").Source | undefined} */
  #placementSource;

  /** Follows the states of the nodes while the page is open. @param {import("./page.js").Page} page */
  constructor(page) {
    this.page = page;
    page.ageViews.push(() => this.draw());
    this.#peersSource = page.repeat(RECONNECT_PAUSE_MS, () => watchPeers((peers) => this.#takePeers(peers)));
  }

  /** Whether the states of the nodes are current. */
  get isLive() {
    return !this.#peersSource.isOld;
  }

  /** Whether the findings describe the nodes as they are now. Only then does the lack of a finding mean health. */
  get isJudged() {
    const isCurrent = this.isLive && !this.#placementSource?.isOld && this.#judgedAfter === this.changes;
    return isCurrent && !this.findings.includes(NO_VERDICT);
  }

  /** @param {Message[]} peers */
  #takePeers(peers) {
    if (!this.page.isOpen) return false;
    this.peers = new Map(peers.map((peer) => [peer.node_id, peer]));
    const previous = this.#states;
    this.#states = peers.map((peer) => peer.state).join();
    const hasChanged = !this.isLive || (previous !== "" && this.#states !== previous);
    this.#peersSource.renew();
    if (hasChanged) {
      this.changes++;
      this.#changedAt = Date.now();
      this.page.endPauses();
    }
    if (hasChanged || !previous) this.draw();
    return !document.hidden;
  }

  draw() {
    for (const view of this.views) view();
  }

  /** @param {Pace} pace @param {() => Promise<unknown>} work */
  repeat(pace, work) {
    return this.page.repeat(() => (Date.now() < this.#changedAt + pace.busyForMs ? pace.busyMs : pace.calmMs), work);
  }

  /** Also follows the leaders and replicas, and draws a view whenever they are known. @param {() => void} view */
  followPlacement(view) {
    const draw = () => this.overview.nodes && this.peers.size && members.size && view();
    this.views.push(draw);
    this.#placementSource = this.repeat(PLACEMENT_PACE, async () => {
      const { changes } = this;
      const [overview, findings] = await Promise.all([report("overview"), fetchFindings()]);
      [this.overview, this.findings, this.#judgedAfter] = [overview, findings, changes];
      this.#findingsByKeyspace = Map.groupBy(findings, (it) => it.keyspace);
      draw();
    });
    return draw;
  }

  /** @returns {Message[]} */
  get nodes() {
    return this.overview.nodes ?? [];
  }

  /** All keyspaces, including `system`. A leader without a quorum is left out. @returns {Message[]} */
  get keyspaces() {
    /** @type {Message[]} */
    const all = this.overview.keyspaces ?? [];
    return all.map((it) => (this.lacksQuorum(it) ? { ...it, leader: undefined } : it));
  }

  /** @param {Message} keyspace */
  lacksQuorum({ voters = [] }) {
    const down = voters.filter((/** @type {string} */ id) => this.isDown(id)).length;
    return down > 0 && 2 * down >= voters.length;
  }

  /** @param {string} id @returns {State} */
  nodeState(id) {
    if (!this.isLive) return UNKNOWN;
    const peer = this.peers.get(id);
    if (peer?.stalled_part === "log-sync") return ["warn", "disk stalled"];
    const state = STATES[peer?.state] ?? ["", "not met"];
    const isSick = this.nodes.some((node) => node.id === id && node.health === "NODE_HEALTH_SICK");
    return state[0] === "good" && isSick ? ["warn", "degraded"] : state;
  }

  /** @param {string} id */
  isDown(id) {
    return STATES[this.peers.get(id)?.state]?.[0] === "bad";
  }

  /** @param {string} zone @returns {State} */
  zoneState(zone) {
    if (!this.isLive) return UNKNOWN;
    const tones = this.nodes.filter((node) => node.zone === zone).map((node) => this.nodeState(node.id)[0]);
    if (tones.every((tone) => tone === "bad")) return ["bad", "lost"];
    return tones.every((tone) => tone === "good") ? ["good", "up"] : ["warn", "degraded"];
  }

  /** Returns the badge of a keyspace's most severe finding. @param {Message} keyspace @returns {State} */
  health(keyspace) {
    if (!this.isLive) return UNKNOWN;
    const worst = this.#findingsByKeyspace.get(keyspace.name)?.[0];
    const isExplained = this.isJudged && worst?.severity === "SEVERITY_CRITICAL";
    // The loss of a node is known before its findings arrive.
    if (this.lacksQuorum(keyspace) && !isExplained) return ["bad", "no quorum"];
    if (worst?.severity) return [toneOf(worst), worst.label];
    return this.isJudged && this.hasLeader(keyspace) ? ["good", "healthy"] : UNKNOWN;
  }

  /** @param {Message} keyspace */
  hasLeader({ leader }) {
    return Boolean(leader) && !this.isDown(leader);
  }

  /** Returns the findings of a keyspace that leave it healthy. @param {Message} keyspace @returns {Message[]} */
  notices({ name }) {
    return (this.#findingsByKeyspace.get(name) ?? []).filter((it) => !it.severity);
  }

  /** @param {Message} keyspace */
  home({ home }) {
    const isLost = home && this.zoneState(home)[0] === "bad";
    return home && element("span", { className: "whole" }, home, isLost && [" ", badge("bad", "lost")]);
  }

  /** @param {Message} keyspace */
  leader({ leader }) {
    if (!leader || this.isDown(leader)) return null;
    const zone = element("span", { className: "muted" }, ` ${members.get(leader)?.zone ?? ""}`);
    return element("span", { className: "whole" }, nodeLink(leader), zone);
  }

  /** How far a node's replica of a keyspace is. @param {Message} keyspace @param {string} id */
  progress(keyspace, id) {
    if (this.isDown(id) || !this.isLive) return badge(...this.nodeState(id));
    const copy = keyspace.copies?.find((/** @type {Message} */ it) => it.node_id === id);
    if (copy) return copyProgress(copy);
    const lag = keyspace.leader === id ? 0 : lagOf(keyspace, id);
    if (lag === undefined) return badge("bad", "not replicating");
    return lag > ENTRIES_IN_FLIGHT ? badge("warn", `${count(lag)} entries behind`) : badge("good", "current");
  }

  /** The replica of a node that is furthest behind its leader. @param {string} id */
  worstLag(id) {
    let worst = null;
    for (const keyspace of this.keyspaces) {
      const entries = lagOf(keyspace, id) ?? 0;
      if (entries > (worst?.entries ?? ENTRIES_IN_FLIGHT)) worst = { name: keyspace.name, entries };
    }
    return worst;
  }
}

/** @param {Message} copy */
function copyProgress(copy) {
  const [done, total] = [Number(copy.done_bytes ?? 0), Number(copy.total_bytes ?? 0)];
  const [speed, left] = [Number(copy.bytes_per_second ?? 0), Math.max(0, total - done)];
  if (copy.lacks_space) return badge("bad", `waits for disk space for ${size(left)}`);
  // Stay below 100%, because the sizes are estimates.
  const share = `copying: ${Math.min(99, Math.floor((100 * done) / Math.max(1, total)))}% of ${size(total)}`;
  if (!speed) return badge("warn", share);
  return badge("warn", `${share}, ${size(speed)}/s, about ${duration(1000 * Math.ceil(left / speed))} left`);
}

/** @param {Message} keyspace @param {string} id */
function lagOf({ lags }, id) {
  const lag = lags?.find((/** @type {Message} */ it) => it.node_id === id);
  return lag ? Number(lag.entries ?? 0) : undefined;
}

/** The role of a node in a keyspace, if it has a replica. @param {Message} keyspace @param {string} id */
export function replicaRole(keyspace, id) {
  if (keyspace.leader === id) return "leader";
  return ["voter", "reader", "learner"].find((role) => keyspace[`${role}s`]?.includes(id));
}

/** @param {Message} member */
export function nodeRole({ role = "full" }) {
  return role.replace("MEMBER_ROLE_", "").toLowerCase();
}

/** @param {string} id */
export function nodeName(id) {
  return members.get(id)?.name ?? `node ${id}`;
}

/** @param {string} id */
export function nodeLink(id) {
  return element("span", { className: "whole" }, link(nodeName(id), "node", { id }));
}

/** The name of a member in a record of the past. A new member may have the same name. @param {Message} member */
export function memberName({ id, name = members.get(id)?.name ?? `member ${id}` }) {
  return members.size && !members.has(id) ? `${name} (former)` : name;
}

/** @param {Message} member */
export function memberLink(member) {
  return members.has(member.id) ? nodeLink(member.id) : memberName(member);
}

/** Requests per second. @param {Message} [load] */
export function rate(load) {
  return (load?.reads_per_second ?? 0) + (load?.writes_per_second ?? 0);
}

/** Whether the figures of a node are known. @param {Message} node */
export function hasAnswered(node) {
  return Boolean(node.has_answered);
}

/** Whether a leader has reported the size, the revision and the leases of a keyspace. @param {Message} keyspace */
export function hasState(keyspace) {
  return Boolean(keyspace.state);
}

/** Names the nodes that a sum leaves out. @param {Message[]} nodes @param {string} what */
export function missingNodes(nodes, what) {
  const names = nodes.filter((node) => !hasAnswered(node)).map((node) => node.member.name);
  return names.length > 0 && notice("warn", `The ${what} of ${names.join(", ")} are unknown, and are not counted.`);
}
