// Charts of a series. Each node has a line. Elections, changes, incidents, outages and downtimes are marked.

import { report } from "./api.js";
import { mayCall } from "./caller.js";
import { memberLink, memberName, rate } from "./cluster.js";
import { badge, button, element, hint, link, update } from "./dom.js";
import { count, micros, plural, size, time } from "./format.js";
import { COARSE_SPAN_MS, FINE_SPAN_MS, seriesOf } from "./series.js";
import { MARK_COLOURS, Plot, swatch } from "./plot.js";

/** @import { Message } from "./api.js" */
/** @import { Cluster, Pace } from "./cluster.js" */
/** @import { Series, Track } from "./series.js" */
/** @import { Line, Mark } from "./plot.js" */
/**
 * @typedef {object} Measure
 * @property {string} title
 * @property {(value: number) => string} format
 * @property {(point: Message | undefined, all: () => Message[], id: string) => number | null} read The value of one
 *   node, from its point or from those of all nodes.
 * @property {(...values: number[]) => number} combine Makes the figure in the caption from the nodes' values.
 */

/** @param {number[]} values */
const sum = (...values) => values.reduce((sum, value) => sum + value, 0);
/** A figure that is 0 if it is missing. @param {(point: Message) => unknown} read @returns {Measure["read"]} */
const amount = (read) => (point) => (point ? Number(read(point) ?? 0) : null);
/** A figure that is unknown if it is missing. @param {(point: Message) => unknown} read @returns {Measure["read"]} */
const sample = (read) => (point) => (point && Number(read(point))) || null;
/** The leaders know the lag of a node, also while it is down. @type {Measure["read"]} */
const lagOfNode = (_, all, id) => (all().length ? Math.max(...all().map((it) => Number(it.lags?.[id] ?? 0))) : null);

/** @type {(...fields: [string, Measure["format"], Measure["read"], Measure["combine"]?]) => Measure} */
const measure = (title, format, read, combine = Math.max) => ({ title, format, read, combine });
// biome-ignore format: a table
export const MEASURES = {
  requests: measure("Requests per second", count, amount((it) => rate(it.load)), sum),
  failures: measure("Failed requests per second", count, amount((it) => it.load?.failures_per_second), sum),
  lag: measure("Replication lag, in entries", count, lagOfNode),
  slowestLag: measure("Lag of the slowest replica, in entries", count, amount((it) => it.lag_entries)),
  writes: measure("Mean write latency", micros, sample((it) => it.load?.write_mean_us)),
  reads: measure("Mean read latency", micros, sample((it) => it.load?.read_mean_us)),
  slowest: measure("Slowest request", micros, sample((it) => it.load?.longest_us)),
  writesP50: measure("Write latency, median", micros, sample((it) => it.write_p50_us)),
  writesP99: measure("Write latency, 99th percentile", micros, sample((it) => it.write_p99_us)),
  readsP50: measure("Read latency, median", micros, sample((it) => it.read_p50_us)),
  readsP99: measure("Read latency, 99th percentile", micros, sample((it) => it.read_p99_us)),
  cpu: measure("CPU, in percent of a core", count, amount((it) => (it.cpu_millicores ?? 0) / 10)),
  memory: measure("Resident memory", size, sample((it) => it.memory_bytes)),
  received: measure("Machine's network: received per second", size, amount((it) => it.received_bytes_per_second)),
  sent: measure("Machine's network: sent per second", size, amount((it) => it.sent_bytes_per_second)),
  data: measure("Data on disk", size, sample((it) => it.data_bytes)),
  free: measure("Free disk space", size, sample((it) => it.free_bytes), Math.min),
  sync: measure("Mean disk sync", micros, sample((it) => it.sync_us)),
};
/** A keyspace has no percentiles, so its charts show means. */
const ONLY_OF_KEYSPACES = [MEASURES.slowestLag, MEASURES.writes, MEASURES.reads];
export const NODE_MEASURES = Object.values(MEASURES).filter((it) => !ONLY_OF_KEYSPACES.includes(it));

/** Red and amber are left to the marks. */
const COLOURS = ["#3584e4", "#1fa97a", "#a569e0", "#12a8c4", "#d963b0", "#8aa020", "#6b72e8", "#a8846b"];
/** For a line that belongs to no node. */
const NEUTRAL = "#8892a0";
/** Each incident with an outage takes a request, so live charts shade only the latest ones. */
const SHADED_INCIDENTS_MAX = 10;
/** @type {Pace} */
const SERIES_PACE = { calmMs: 3000, busyMs: 1000, busyForMs: 10_000 };
/** @type {Pace} */
const INCIDENTS_PACE = { calmMs: 10_000, busyMs: 2000, busyForMs: 30_000 };
const SPANS = { "1 min": 60_000, "5 min": FINE_SPAN_MS, "1 hour": COARSE_SPAN_MS };
/** The span that was chosen last, on any page. */
let spanMs = FINE_SPAN_MS;

/** @param {Series} series @param {number[]} times @param {Track[]} tracks @returns {Mark[]} */
function elections(series, times, tracks) {
  return times.flatMap((at) => {
    const won = sum(...tracks.map((track) => track.points.get(at)?.elections ?? 0));
    const text = plural(won, "election");
    return won ? [{ kind: "election", fromMs: at - series.stepMs / 2, toMs: at, text }] : [];
  });
}

/** The steps of rolls, and the turns of switches. @param {Message[]} events @param {number} stepMs @returns {Mark[]} */
function changes(events, stepMs) {
  return events.flatMap(({ kind, subject, text, at_ms }) => {
    if (kind !== "roll" && kind !== "switch") return [];
    // The reason after a colon is too long for a chart. The page of events has it.
    const summary = `${subject}: ${text?.split(": ")[0]}`;
    return [{ kind: "change", fromMs: Number(at_ms) - stepMs, toMs: Number(at_ms), text: summary }];
  });
}

/** @param {Series} series @param {number[]} times @param {Message} member @param {number} [downSinceMs] */
function downtimes(series, times, member, downSinceMs = Number.POSITIVE_INFINITY) {
  const text = `${memberName(member)} ${Number.isFinite(downSinceMs) ? "is" : "was"} down`;
  /** @type {Mark[]} */
  const marks = [];
  for (const at of times.filter((at) => at >= downSinceMs || series.wasDown(member.id, at))) {
    const [last, fromMs] = [marks.at(-1), at - series.stepMs];
    if (last?.toMs === fromMs) last.toMs = at;
    else marks.push({ kind: "down", fromMs, toMs: at, text });
  }
  return marks;
}

/**
 * The times without writes of an incident. They are known also for a time at which no node ran.
 * @param {Message} incident With its timeline.
 * @param {number} nowMs When it was fetched.
 * @returns {Mark[]}
 */
export function outages({ timeline = [], keyspaces = [] }, nowMs) {
  /** @type {(names: string, ms: number, toMs: number) => Mark} */
  const mark = (names, ms, toMs) => ({ kind: "outage", fromMs: toMs - ms, toMs, text: `no writes to ${names}` });
  const ended = timeline.flatMap((/** @type {Message} */ { kind, subject, text, at_ms }) => {
    // Only the text has the duration.
    const ms = kind === "resumed" && /(\d+) ms/.exec(text)?.[1];
    return ms ? [mark(subject, Number(ms), Number(at_ms))] : [];
  });
  // The worst keyspace comes first.
  const stopped = keyspaces.find((/** @type {Message} */ it) => it.is_stopped);
  return stopped ? [...ended, mark(stopped.keyspace, Number(stopped.rto_ms ?? 0), nowMs)] : ended;
}

/** Joins the lines of all nodes into one, which has their highest value. @param {string} name @param {Line[]} lines */
function highest(name, lines) {
  const values = (lines[0]?.values ?? []).map((_, at) => {
    const known = lines.flatMap((line) => line.values[at] ?? []);
    return known.length ? Math.max(...known) : null;
  });
  return { name, colour: NEUTRAL, values };
}

export class Charts {
  legend = element("div", { className: "legend" });
  #notes = element("div", { className: "notes" });
  /** The incidents to mark, newest first. @type {Message[]} */
  incidents = [];
  /** @type {Mark[]} */
  outages = [];
  /** The cluster's events. Those of rolls and switches are marked. @type {Message[]} */
  events = [];

  /**
   * @param {import("./page.js").Page} page
   * @param {Measure[]} measures
   * @param {string} [node] The id of the only node to draw.
   */
  constructor(page, measures, node) {
    this.node = node;
    this.plots = new Map(measures.map((it) => [it, new Plot(it.title, it.format, it.format === size)]));
    const plots = [...this.plots.values()];
    const grid = element("div", { className: "charts" }, ...plots.map((plot) => plot.element));
    this.bar = element("div", { className: "bar" }, this.legend);
    this.element = element("section", { ariaLabel: "Charts" }, this.bar, grid, this.#notes);
    page.closers.push(...plots.map((plot) => () => plot.close()));
  }

  /**
   * @param {Series} series
   * @param {number} fromMs
   * @param {number} toMs
   * @param {Cluster} [cluster] Given if the charts end now. It knows of a fault sooner than the series.
   */
  show(series, fromMs, toMs, cluster) {
    const { stepMs } = series;
    const [first, last] = [Math.ceil(fromMs / stepMs), Math.ceil(toMs / stepMs)];
    const times = Array.from({ length: last - first + 1 }, (_, at) => (first + at) * stepMs);
    const all = [...series.tracks.values()].sort((one, other) => one.member.id - other.member.id);
    const tracks = all.filter(({ member }) => !this.node || member.id === this.node);
    /** @param {Track} track */
    const colour = (track) => COLOURS[all.indexOf(track) % COLOURS.length];
    const ids = new Set([...series.tracks.keys(), ...times.flatMap((at) => series.at(at)).flatMap(suspects)]);
    const down = (this.node ? [this.node] : [...ids]).flatMap((id) => {
      const sinceMs = cluster?.isDown(id) ? toMs - Number(cluster.peers.get(id)?.since_ms ?? 0) : undefined;
      return downtimes(series, times, series.tracks.get(id)?.member ?? { id }, sinceMs);
    });
    const incidents = this.incidents.filter((it) => it.began_at_ms <= toMs && !(it.ended_at_ms < fromMs));
    const stops = this.outages.filter((it) => it.fromMs <= toMs && it.toMs >= fromMs);
    const changed = changes(this.events, stepMs).filter((it) => it.toMs <= toMs && it.toMs >= fromMs);
    const marks = [...stops, ...down, ...elections(series, times, tracks), ...changed, ...incidents.map(incidentMark)];
    // The newest step may still lack the points of some nodes.
    const settled = times.findLastIndex((at) => at <= toMs - stepMs && series.at(at).length);
    for (const [measure, plot] of this.plots) {
      const { read, format, combine } = measure;
      const lines = tracks.map((track) => ({
        name: memberName(track.member),
        colour: colour(track),
        values: times.map((at) => read(track.points.get(at), () => series.at(at), track.member.id)),
      }));
      const latest = lines.flatMap((line) => line.values[settled] ?? []);
      // The leader reports this lag, but it is that of another node.
      const drawn = measure === MEASURES.slowestLag ? [highest("slowest replica", lines)] : lines;
      plot.show(times, drawn, marks, cluster && latest.length ? format(combine(...latest)) : "");
    }
    const nodes = tracks.map((track) => {
      const { id } = track.member;
      return [
        swatch(colour(track)),
        memberLink(track.member),
        cluster?.isDown(id) && [" ", badge(...cluster.nodeState(id))],
      ].flat();
    });
    const entries = [...nodes, ...markKeys(marks, incidents)];
    update(this.legend, ...entries.map((entry) => element("span", {}, entry)));
    update(this.#notes, ...tracks.map((track) => missingPoints(track, times, series, cluster)));
  }
}

/** @param {Message} point @returns {string[]} */
function suspects(point) {
  return point.nodes_down ?? [];
}

/** @param {Message} incident @returns {Mark} */
function incidentMark({ began_at_ms, ended_at_ms = Number.MAX_SAFE_INTEGER, causes = [], drill }) {
  const text = `${drill ? "Drill" : "Incident"}: ${causes.join(", ")}`;
  return { kind: "incident", fromMs: Number(began_at_ms), toMs: Number(ended_at_ms), text };
}

/** Explains the marks that the charts have. @param {Mark[]} marks @param {Message[]} incidents */
function markKeys(marks, incidents) {
  /** @param {Mark["kind"]} kind @param {import("./dom.js").Part} text */
  const key = (kind, text) => [swatch(MARK_COLOURS[kind], kind), text];
  const down = new Set(marks.filter((mark) => mark.kind === "down").map((mark) => mark.text));
  return [
    ...(down.size ? [key("down", [...down].join(", "))] : []),
    ...(marks.some((mark) => mark.kind === "outage") ? [key("outage", "time without writes")] : []),
    ...(marks.some((mark) => mark.kind === "election") ? [key("election", "election")] : []),
    ...(marks.some((mark) => mark.kind === "change") ? [key("change", link("roll or switch", "events"))] : []),
    ...incidents.slice(0, 3).map(({ id, drill, began_at_ms }) => {
      const text = `${drill ? "drill" : "incident"} at ${time(began_at_ms).slice(11)}`;
      return key("incident", link(text, "incident", { id }));
    }),
  ];
}

/**
 * Says why a node's line is missing, so that it is not read as a time without load.
 * @param {Track} track
 * @param {number[]} times
 * @param {Series} series
 * @param {Cluster} [cluster]
 */
function missingPoints({ member, points, hasAnswered }, times, series, cluster) {
  const name = memberName(member);
  const own = times.filter((at) => points.has(at));
  const reason = "A node loses its measurements when it stops, and the others keep five minutes of them.";
  if (!own.length) return hint(`The line of ${name} is missing. ${reason}`);
  if (cluster && !hasAnswered) return hint(`The line of ${name} ends at ${time(own.at(-1)).slice(11)}.`);
  const earlier = times.filter((at) => at < own[0] && series.at(at).length);
  return earlier.length > 5 && hint(`The line of ${name} is missing before ${time(own[0]).slice(11)}. ${reason}`);
}

/** Charts that end now, with buttons for their span. */
export class LiveCharts extends Charts {
  #spans = element("div", { className: "spans", role: "group", ariaLabel: "Time span" });
  /** The outages of each incident, by a summary that changes when they do. @type {Map<string, Mark[]>} */
  #outagesByIncident = new Map();

  /**
   * @param {Cluster} cluster
   * @param {Measure[]} measures
   * @param {{keyspace?: string, node?: string, onLoad?: () => void}} [options]
   */
  constructor(cluster, measures, { keyspace = "", node, onLoad } = {}) {
    super(cluster.page, measures, node);
    this.cluster = cluster;
    this.bothSeries = seriesOf(keyspace);
    this.bar.append(this.#spans);
    this.#drawSpans();
    cluster.views.push(() => this.#draw());
    cluster.repeat(SERIES_PACE, async () => {
      const { series } = this;
      await series.load();
      series.trim();
      this.#draw();
      onLoad?.();
    });
    cluster.repeat(INCIDENTS_PACE, async () => {
      // The charts work without incidents.
      if (!mayCall("holdfast/report/incidents")) return;
      const answer = await report("incidents").catch(() => null);
      const before = JSON.stringify(this.incidents);
      if (answer) this.incidents = answer.incidents ?? [];
      if (JSON.stringify(this.incidents) !== before) cluster.draw();
      if (answer) await Promise.all([this.#loadOutages(keyspace), this.#loadEvents()]);
    });
  }

  async #loadEvents() {
    const since_ms = Math.max(Math.round(this.series.nowMs - spanMs), 0);
    const answer = await report("events", { since_ms }).catch(() => null);
    if (answer) this.events = answer.events ?? [];
    this.#draw();
  }

  /** The list of incidents does not say when writes stopped. @param {string} keyspace Empty for all. */
  async #loadOutages(keyspace) {
    const recent = this.incidents.filter((it) => it.rto_ms && !(it.ended_at_ms < this.series.nowMs - spanMs));
    const loaded = new Map();
    for (const { id, ended_at_ms, rto_ms } of recent.slice(0, SHADED_INCIDENTS_MAX)) {
      const summary = [id, ended_at_ms, rto_ms].join();
      let marks = ended_at_ms && this.#outagesByIncident.get(summary);
      if (!marks) {
        const answer = await report("incident", { id }).catch(() => null);
        if (!answer) continue;
        const { incident } = answer;
        const stoppedIt = incident.keyspaces?.some(
          (/** @type {Message} */ it) => it.keyspace === keyspace && it.rto_ms,
        );
        marks = !keyspace || stoppedIt ? outages(incident, this.series.nowMs) : [];
      }
      loaded.set(summary, marks);
    }
    this.#outagesByIncident = loaded;
    this.outages = [...loaded.values()].flat();
    if (loaded.size) this.#draw();
  }

  get series() {
    return this.bothSeries[spanMs > FINE_SPAN_MS ? 1 : 0];
  }

  #drawSpans() {
    const buttons = Object.entries(SPANS).map(([text, ms]) => {
      const choose = () => {
        spanMs = ms;
        this.#drawSpans();
        this.cluster.page.endPauses();
      };
      return Object.assign(button(text, choose), { ariaPressed: String(ms === spanMs) });
    });
    update(this.#spans, buttons);
  }

  #draw() {
    const { series } = this;
    if (!series.tracks.size || !this.cluster.page.isOpen) return;
    // The charts of a young cluster begin with its first point.
    const { nowMs } = series;
    const fromMs = Math.max(nowMs - spanMs, Math.min(nowMs - 30 * series.stepMs, ...series.times()));
    this.show(series, fromMs, nowMs, this.cluster);
  }
}
