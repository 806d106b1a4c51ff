// The drawing on the map: the zones on a circle, and the links between them with their round trips.

import { element } from "../dom.js";
import { micros } from "../format.js";

/** From this number of zones on, the labels need a larger drawing. */
const MANY_ZONES = 5;
/** A longer name of a zone is cut, so that the boxes do not overlap. */
const NAME_LENGTH_MAX = 15;

/** @param {string} tag @param {Record<string, string | number>} attributes @param {(Node | string)[]} content */
function shape(tag, attributes, ...content) {
  const made = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) made.setAttribute(name, String(value));
  made.append(...content);
  return made;
}

/** @param {import("../cluster.js").Cluster} cluster @param {string[]} zones */
export function links(cluster, zones) {
  const [width, height] = zones.length < MANY_ZONES ? [300, 230] : [440, 400];
  // The first zone is on the left, or at the top if that makes the drawing symmetric.
  const angles = zones.map((_, at) => 2 * Math.PI * (at / zones.length - (zones.length % 2 ? 1 / 4 : 1 / 2)));
  const [xs, ys] = [spread(angles.map(Math.cos), width, 56), spread(angles.map(Math.sin), height, 28)];
  const states = zones.map((zone) => cluster.zoneState(zone));
  /** @type {import("../api.js").Message[]} */
  const distances = cluster.overview.distances ?? [];
  const [lines, labels] = /** @type {Node[][]} */ ([[], []]);
  for (const [one, zone] of zones.entries()) {
    for (let other = one + 1; other < zones.length; other++) {
      const pair = [zone, zones[other]];
      const trip = distances.find(
        (it) => it.zone !== it.other_zone && pair.includes(it.zone) && pair.includes(it.other_zone),
      );
      const isBroken = states[one][0] === "bad" || states[other][0] === "bad";
      const ends = { x1: xs[one], y1: ys[one], x2: xs[other], y2: ys[other] };
      lines.push(shape("line", { ...ends, class: isBroken ? "bad" : "" }));
      if (isBroken || !trip) continue;
      // The links between opposite zones cross in their middles, so their labels stand aside.
      const share = 2 * (other - one) === zones.length ? 0.36 : 0.5;
      const place = { x: ends.x1 + share * (ends.x2 - ends.x1), y: ends.y1 + share * (ends.y2 - ends.y1) };
      const title = shape("title", {}, `Round trip between ${pair.join(" and ")}`);
      labels.push(shape("text", { ...place, class: "trip" }, micros(trip.round_trip_us), title));
    }
  }
  const boxes = zones.map((zone, at) => {
    const name = zone.length > NAME_LENGTH_MAX ? `…${zone.slice(1 - NAME_LENGTH_MAX)}` : zone;
    const length = Math.max(70, 7 * name.length + 6);
    const box = shape("rect", { x: -length / 2, y: -16, width: length, height: 32, rx: 16 });
    const place = { class: states[at][0], transform: `translate(${xs[at]} ${ys[at]})` };
    return shape("g", place, box, shape("text", {}, name));
  });
  return element(
    "figure",
    { className: zones.length < MANY_ZONES ? "card links" : "card links large" },
    element("figcaption", {}, "Round trips"),
    shape("svg", { viewBox: `0 0 ${width} ${height}` }, ...lines, ...labels, ...boxes),
  );
}

/** Scales coordinates to fill a length. @param {number[]} values @param {number} length @param {number} margin */
function spread(values, length, margin) {
  const [least, range] = [Math.min(...values), Math.max(...values) - Math.min(...values)];
  return values.map((it) =>
    Math.round(range < 0.01 ? length / 2 : margin + ((it - least) / range) * (length - 2 * margin)),
  );
}
