// The live map: zones, their links and nodes, and the keyspaces that each node leads.

import { report } from "../api.js";
import { LiveCharts, MEASURES } from "../charts.js";
import { Cluster, describe, nodeLink, nodeName, nodeRole, PLACEMENT_PACE, toneOf } from "../cluster.js";
import { badge, button, element, heading, keyspaceLink, link, notice, Table, update } from "../dom.js";
import { count, duration, micros, plural } from "../format.js";
import { links } from "./links.js";

/** @import { Message } from "../api.js" */
/** @import { Series } from "../series.js" */

/** The verdict names this many findings. `holdfastctl status --check` has all. */
const FINDINGS_SHOWN = 3;
/** With more keyspaces, leaders are drawn as dots. */
const NAMED_LEADERS_MAX = 40;
/** The latency from a zone is the mean over this time. */
const LATENCY_SPAN_MS = 20_000;
/** @type {import("../cluster.js").Pace} */
const ESTIMATES_PACE = { calmMs: 30_000, busyMs: 2000, busyForMs: 4000 };

/**
 * The mean time of the recent requests to the nodes of a zone, in microseconds. NaN if there were none.
 * @param {Series} series
 * @param {string} zone
 * @param {"read" | "write"} kind
 */
function measuredLatency(series, zone, kind) {
  const fromMs = series.nowMs - LATENCY_SPAN_MS;
  let [busy, requests] = [0, 0];
  for (const { member, points } of series.tracks.values()) {
    for (const [at, { load }] of member.zone === zone ? points : []) {
      const rate = (at > fromMs && load?.[`${kind}s_per_second`]) || 0;
      busy += rate * Number(load?.[`${kind}_mean_us`] ?? 0);
      requests += rate;
    }
  }
  return busy / requests;
}

/** The median over the keyspaces of the predicted time of a write. @param {Message[]} outlooks @param {string} zone */
function estimatedLatency(outlooks, zone) {
  const writes = outlooks.flatMap((it) => it.writes ?? []).filter((it) => it.zone === zone && it.now_us);
  return writes.map((it) => Number(it.now_us)).sort((one, other) => one - other)[writes.length >> 1];
}

class ClusterMap {
  element = element("div", {});
  /** The predictions for the cluster as it is. @type {Message[]} */
  outlooks = [];
  /** The leaders that were drawn last. */
  #leaders = "";

  /** @param {Cluster} cluster @param {LiveCharts} charts @param {(zone: string) => void} askWhatIf */
  constructor(cluster, charts, askWhatIf) {
    this.cluster = cluster;
    this.charts = charts;
    this.askWhatIf = askWhatIf;
  }

  draw() {
    const zones = [...new Set(this.cluster.nodes.map((node) => node.zone))].sort();
    const cards = [zones.length > 1 && links(this.cluster, zones), ...zones.map((zone) => this.#zone(zone))];
    const leaders = this.cluster.keyspaces.map((keyspace) => keyspace.leader).join();
    const isAnimated = leaders !== this.#leaders && !matchMedia("(prefers-reduced-motion)").matches;
    this.#leaders = leaders;
    const before = isAnimated && this.#leaderPlaces();
    update(this.element, this.#verdict(), spentBudgets(this.cluster), element("div", { className: "map" }, cards));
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

  #verdict() {
    const { cluster } = this;
    const { nodes, keyspaces } = cluster;
    if (!cluster.isLive) return notice("bad", "The state of the nodes is unknown, because no report arrives.");
    const tones = nodes.map((node) => cluster.nodeState(node.id)[0]);
    const up = tones.filter((tone) => tone === "good" || tone === "warn").length;
    const all = plural(keyspaces.length, "keyspace");
    const byLabel = Map.groupBy(keyspaces, (it) => cluster.health(it)[1]);
    /** @type {Record<string, string>} */
    const words = {
      "no quorum": "without a quorum",
      "no leader": "without a leader that answers",
      "at risk": "at risk",
    };
    const counted = Object.keys(words).filter((label) => byLabel.has(label));
    const sentences = counted.map((label) => `${count(byLabel.get(label)?.length)} of ${all} ${words[label]}.`);
    const findings = cluster.findings.filter((it) => it.severity);
    // The map itself shows the nodes and zones that are down.
    const others = findings.filter((it) => !(it.label in words) && !["NodeDown", "ZoneLost"].includes(it.kind));
    sentences.push(...others.slice(0, FINDINGS_SHOWN).map((it) => `${describe(it)}.`));
    // The loss of a node is known before its findings arrive.
    const leaderless = keyspaces.filter((it) => !cluster.hasLeader(it)).length;
    const isGood = cluster.isJudged && !findings.length && !leaderless && up === nodes.length;
    if (!sentences.length && leaderless) sentences.push(`${count(leaderless)} of ${all} ${words["no leader"]}.`);
    if (!sentences.length) sentences.push(`${all} with a leader${isGood ? ", and every voter is current" : ""}.`);
    const tone = isGood ? "good" : byLabel.has("no quorum") ? "bad" : toneOf(findings[0] ?? {});
    const text = sentences.join(" ");
    return notice(
      tone,
      `${up} of ${plural(nodes.length, "node")} up. ${text}`,
      latestIncident(this.charts.incidents[0]),
    );
  }

  /** @param {string} zone */
  #zone(zone) {
    const state = this.cluster.zoneState(zone);
    const whatIf = button("What if this zone is lost?", () => this.askWhatIf(zone));
    whatIf.ariaLabel = `What if ${zone} is lost?`;
    return element(
      "section",
      { className: `card zone ${state[0]}`, ariaLabel: zone },
      element("h2", {}, zone, badge(...state)),
      this.cluster.nodes.filter((node) => node.zone === zone).map((node) => this.#node(node)),
      state[0] !== "bad" && this.#latencies(zone),
      whatIf,
    );
  }

  /** @param {string} zone */
  #latencies(zone) {
    const { series } = this.charts;
    const [write, read] = [measuredLatency(series, zone, "write"), measuredLatency(series, zone, "read")];
    const estimate = write ? 0 : estimatedLatency(this.outlooks, zone);
    /** @param {string} name @param {string} value */
    const row = (name, value) => element("li", {}, name, element("strong", {}, value));
    return element(
      "ul",
      { className: "latencies" },
      estimate ? row("Writes, estimated", micros(estimate)) : row("Writes from here", write ? micros(write) : "none"),
      row("Reads from here", read ? micros(read) : "none"),
    );
  }

  /** @param {Message} node */
  #node(node) {
    const { keyspaces } = this.cluster;
    const [tone, state] = this.cluster.nodeState(node.id);
    const led = keyspaces.filter((keyspace) => keyspace.leader === node.id);
    const isNamed = keyspaces.length <= NAMED_LEADERS_MAX;
    const chips = led.map(({ name }) => {
      const chip = element("span", { className: isNamed ? "leader" : "leader dot", title: name }, isNamed && name);
      chip.dataset.node = node.id;
      return chip;
    });
    const lag = this.cluster.worstLag(node.id);
    const progress = tone === "bad" || !tone ? "" : lag ? `${count(lag.entries)} entries behind` : "current";
    const duty = node.role ? badge("", nodeRole(node)) : element("span", {}, `leads ${led.length}`);
    return element(
      "div",
      { className: `node ${tone}` },
      element("p", {}, element("strong", {}, nodeLink(node.id)), badge(tone, state)),
      element("p", { className: "muted" }, duty, element("span", {}, progress)),
      element("div", { className: "leaders" }, chips),
    );
  }
}

/** The answer to "What if this zone is lost?". It follows the cluster, and never outlasts a change of a node. */
class WhatIf {
  #summary = element("div", { ariaLive: "polite" });
  #zone = "";
  /** With the zone, and the cluster's `changes`, when it was asked for. @type {Message | undefined} */
  #answer;
  /** @type {import("../page.js").Source | undefined} */
  #source;
  /** @type {Table<Message>} */
  #table = new Table(
    [
      { title: "Keyspace", cell: (it) => keyspaceLink(it.name) },
      { title: "Owner", cell: (it) => it.owner },
      { title: "New leader", cell: (it) => (it.leader_then ? nodeName(it.leader_then) : badge("bad", "stops")) },
      { title: "Voters left", cell: (it) => `${it.voters_left?.length ?? 0}, needs ${it.quorum}` },
      {
        title: "Slowest write",
        cell: (it) => it.leader_then && `${micros(slowest(it, "now_us"))} → ${micros(slowest(it, "then_us"))}`,
      },
      { title: "Objectives that break", cell: (it) => it.broken?.join("; ") },
    ],
    "No leader would move.",
  );
  element = element("div", { id: "what-if" }, this.#summary, this.#table.element);

  /** @param {Cluster} cluster */
  constructor(cluster) {
    this.cluster = cluster;
    cluster.views.push(() => this.#draw());
  }

  /** @param {string} zone */
  ask(zone) {
    this.#zone = zone;
    this.#source ??= this.cluster.repeat(PLACEMENT_PACE, () => this.#load());
    this.cluster.page.endPauses();
    this.#draw();
    this.#summary.scrollIntoView({ block: "nearest" });
  }

  async #load() {
    const [zone, changes] = [this.#zone, this.cluster.changes];
    this.#answer = { ...(await report("what-if", { lost: [zone] })), zone, changes };
    this.#draw();
    if (zone !== this.#zone) await this.#load();
  }

  #draw() {
    const [answer, { cluster }] = [this.#answer, this];
    if (!this.#zone) return;
    const title = heading(`If ${this.#zone} is lost`);
    const isCurrent = answer?.zone === this.#zone && answer.changes === cluster.changes;
    this.#table.element.hidden = !isCurrent || !cluster.isLive || Boolean(this.#source?.isOld);
    if (this.#table.element.hidden) return update(this.#summary, title, notice("", "Waiting for a current answer."));
    /** @type {Message[]} */
    const outlooks = answer?.keyspaces ?? [];
    const stops = outlooks.filter((it) => !it.leader_then);
    const misses = outlooks.filter((it) => it.leader_then && it.broken);
    const moves = outlooks.filter((it) => it.leader_then && it.leader_then !== it.leader_now);
    const summary = `${plural(stops.length, "keyspace")} would stop, ${misses.length} would miss an objective, and ${plural(moves.length, "leader")} would move.`;
    update(this.#summary, title, notice(stops.length ? "bad" : misses.length ? "warn" : "good", summary));
    this.#table.show([...new Set([...stops, ...misses, ...moves])]);
  }
}

/** @param {Message} outlook @param {string} when */
function slowest({ writes = [] }, when) {
  return Math.max(0, ...writes.map((/** @type {Message} */ it) => Number(it[when] ?? 0)));
}

/** @param {Cluster} cluster */
function spentBudgets({ findings }) {
  const overspent = new Set(findings.filter((it) => it.kind === "BudgetSpent").map((it) => it.keyspace));
  const [first] = overspent;
  if (!first) return null;
  const names = overspent.size > 1 ? `${first} and ${count(overspent.size - 1)} more` : first;
  return notice("warn", `The error budget of ${names} is spent. `, link("Objectives", "objectives"));
}

/** @param {Message} [incident] */
function latestIncident(incident) {
  if (!incident) return null;
  const title = `${incident.ended_at_ms ? "Latest" : "Open"} ${incident.drill ? "drill" : "incident"}`;
  const text = `: ${incident.causes?.join(", ")}. Longest time without writes: ${duration(incident.rto_ms)}.`;
  return element("span", { className: "incident" }, link(title, "incident", { id: incident.id }), text);
}

/** @param {import("../page.js").Page} page */
export function map(page) {
  const cluster = new Cluster(page);
  const charts = new LiveCharts(cluster, [MEASURES.requests, MEASURES.slowest, MEASURES.lag], { onLoad: () => draw() });
  const whatIf = new WhatIf(cluster);
  const shown = new ClusterMap(cluster, charts, (zone) => whatIf.ask(zone));
  /** @type {Table<Message[]>} */
  const risks = new Table(
    [
      {
        title: "Keyspaces",
        cell: (all) => [keyspaceLink(all[0].name), all.length > 1 && ` and ${all.length - 1} more`],
      },
      { title: "Risk", cell: (all) => all[0].risks.join("; ") },
    ],
    "",
  );
  page.show("Map", shown.element, whatIf.element, charts.element, heading("At risk"), risks.element);
  const draw = cluster.followPlacement(() => {
    shown.draw();
    const atRisk = cluster.keyspaces.filter((keyspace) => keyspace.risks);
    risks.empty = cluster.isJudged ? "No keyspace is at risk." : "Unknown.";
    risks.show([...Map.groupBy(atRisk, (keyspace) => keyspace.risks.join()).values()]);
  });
  cluster.repeat(ESTIMATES_PACE, async () => {
    shown.outlooks = (await report("what-if")).keyspaces ?? [];
    draw();
  });
}
