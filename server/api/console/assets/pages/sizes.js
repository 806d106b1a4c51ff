// What fills a keyspace. A large one is estimated, and counted only on request, because a count reads every key.

import { call } from "../api.js";
import { escaped, label } from "../bytes.js";
import { button, element, fill, gauge, hint, link, numbers, Table } from "../dom.js";
import { count, size } from "../format.js";

/** @import { Message } from "../api.js" */
/** @import { Column } from "../dom.js" */
/** @typedef {{prefix: string, keys: number, bytes: number, oldBytes: number}} Size */
/** @typedef {Map<string, Size>} Sums */

const PREFIXES_SHOWN = 20;
/** Parts that are counted before the page asks whether to go on. A part reads about 128 MiB. */
const PARTS_AT_ONCE = 20;

/** @type {Column<Size>[]} */
const ESTIMATED = [numbers("On disk", (it) => it.bytes, size)];
/** @type {Column<Size>[]} */
const COUNTED = [
  numbers("Keys", (it) => it.keys, count),
  numbers("Size", (it) => it.bytes, size),
  numbers("Old versions", (it) => it.oldBytes, size),
];

/** @param {Sums} sums @param {Message[]} prefixes */
function add(sums, prefixes) {
  for (const { prefix = "", keys = 0, bytes = 0, history_bytes = 0 } of prefixes) {
    const sum = sums.get(prefix) ?? { prefix: escaped(prefix), keys: 0, bytes: 0, oldBytes: 0 };
    sum.keys += Number(keys);
    sum.bytes += Number(bytes);
    sum.oldBytes += Number(history_bytes);
    sums.set(prefix, sum);
  }
  return sums;
}

/** @param {string} keyspace @param {Sums} sums @param {Column<Size>[]} figures */
function largest(keyspace, sums, figures) {
  /** @param {Size} it */
  const share = (it) => it.bytes / (sums.get("")?.bytes ?? 0);
  /** @param {Size} it */
  const keys = ({ prefix }) =>
    link(element("span", { className: "text" }, label(prefix) || "(all keys)"), "keys", { keyspace, prefix });
  /** @type {Column<Size>[]} */
  const columns = [
    { title: "Prefix", cell: keys },
    { title: "Share", cell: (it) => gauge(share(it), `${count(100 * share(it) || 0)}%`) },
    ...figures,
  ];
  const rows = [...sums.values()].sort((one, other) => other.bytes - one.bytes).slice(0, PREFIXES_SHOWN);
  return new Table(columns, "").show(rows.sort((one, other) => (one.prefix < other.prefix ? -1 : 1)));
}

/** @param {import("../page.js").Page} page @param {string} keyspace */
export function sizesByPrefix(page, keyspace) {
  const [table, progress] = [element("div", { id: "sizes" }), element("div", { id: "sizes-progress" })];
  /** @type {Sums} */
  const counted = new Map();
  let from = "";
  /** @param {boolean} allow_estimate @returns {Promise<void>} */
  const ask = async (allow_estimate) => {
    fill(progress, hint("Counting…"));
    for (let part = 0; part < PARTS_AT_ONCE && page.isOpen; part++) {
      const answer = await call("holdfast/sizes", { from, allow_estimate }, keyspace);
      if (answer.is_estimate) {
        fill(table, largest(keyspace, add(new Map(), answer.prefixes), ESTIMATED));
        return fill(progress, hint("Estimated, after compression. ", button("Count keys and old versions", countOn)));
      }
      fill(table, largest(keyspace, add(counted, answer.prefixes), COUNTED));
      from = answer.next;
      if (!from) return fill(progress, hint("Keys and values before compression. A compaction frees old versions."));
    }
    fill(progress, hint("Only the first keys are counted. ", button("Count on", countOn)));
  };
  const countOn = () => page.attemptIn(progress, () => ask(false));
  page.attemptIn(progress, () => ask(true));
  return [table, progress];
}
