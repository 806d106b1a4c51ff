// The measurements of all nodes over time. The others keep only five minutes of a stopped node, so the console keeps what it has got.

import { members, report } from "./api.js";

/** @import { Message } from "./api.js" */
/**
 * @typedef {object} Track The points of one node.
 * @property {Message} member
 * @property {Map<number, Message>} points By their time.
 * @property {number} completeToMs No point up to this time is still to be fetched.
 * @property {boolean} hasAnswered
 */

/** The spans for which a node has a point each second, and each 10 s. */
export const [FINE_SPAN_MS, COARSE_SPAN_MS] = [300_000, 3_600_000];

export class Series {
  /** By member id. @type {Map<string, Track>} */
  tracks = new Map();
  stepMs = 1000;
  /** How far the cluster's clock is ahead of the browser's. */
  #offsetMs = 0;

  /** @param {string} keyspace Empty for all. @param {number} spanMs */
  constructor(keyspace, spanMs) {
    this.keyspace = keyspace;
    this.spanMs = spanMs;
  }

  get nowMs() {
    return Date.now() + this.#offsetMs;
  }

  /** Fetches the new points. */
  async load() {
    const answering = [...this.tracks.values()].filter((track) => track.hasAnswered);
    const afterMs = answering.length ? Math.min(...answering.map((track) => track.completeToMs)) : 0;
    const answer = await report("history", { keyspace: this.keyspace, span_ms: this.spanMs, after_ms: afterMs });
    this.stepMs = Number(answer.step_ms);
    this.#offsetMs = answer.now_ms - Date.now();
    for (const track of this.tracks.values()) track.hasAnswered = false;
    for (const node of answer.nodes ?? []) {
      const track = this.add(node);
      track.hasAnswered = Boolean(node.has_answered);
      // A node that answers again may have points from before `afterMs`. The next request goes back for them.
      if (!track.hasAnswered || track.completeToMs < afterMs) continue;
      const newestMs = Number(node.points?.at(-1).at_ms ?? this.nowMs - 5 * this.stepMs);
      track.completeToMs = Math.max(track.completeToMs, newestMs);
    }
  }

  /** @param {Message} node */
  add({ member, points = [] }) {
    const track = this.tracks.get(member.id) ?? { member, points: new Map(), completeToMs: 0, hasAnswered: false };
    track.member = { ...track.member, ...member };
    for (const point of points) track.points.set(Number(point.at_ms), point);
    this.tracks.set(member.id, track);
    return track;
  }

  /** Forgets the points before the span, and the former members that have no points left. */
  trim() {
    const fromMs = this.nowMs - this.spanMs;
    for (const [id, { points }] of this.tracks) {
      for (const at of points.keys()) if (at < fromMs) points.delete(at);
      if (!points.size && !members.has(id)) this.tracks.delete(id);
    }
  }

  /** The times of all points, in no order. */
  times() {
    return [...this.tracks.values()].flatMap((track) => [...track.points.keys()]);
  }

  /** The points of all nodes at a time. @param {number} atMs */
  at(atMs) {
    return [...this.tracks.values()].flatMap((track) => track.points.get(atMs) ?? []);
  }

  /**
   * Whether most of the other nodes suspected a node. A node that is cut off suspects all others, and is outvoted.
   * @param {string} id
   * @param {number} atMs
   */
  wasDown(id, atMs) {
    const own = this.tracks.get(id)?.points.get(atMs);
    const others = this.at(atMs).filter((point) => point !== own);
    return 2 * others.filter((point) => point.nodes_down?.includes(id)).length > others.length;
  }
}

/** The series of the whole cluster outlive a page, so that the page of a dead node still shows its past. */
const OF_CLUSTER = [FINE_SPAN_MS, COARSE_SPAN_MS].map((spanMs) => new Series("", spanMs));

/** The fine and the coarse series. @param {string} keyspace Empty for all. */
export function seriesOf(keyspace) {
  return keyspace ? OF_CLUSTER.map(({ spanMs }) => new Series(keyspace, spanMs)) : OF_CLUSTER;
}
