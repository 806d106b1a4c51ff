// All keyspaces: which is hot, and which takes the space.

import { report } from "../api.js";
import { element, facts, field, hint, keyspaceLink, numbers, Table, update } from "../dom.js";
import { count, duration, micros, percent, size } from "../format.js";
import { rate } from "./nodes.js";

/** @import { Message } from "../api.js" */

/** @param {Message} [settings] */
export function objectivesInWords({ rto_ms, rpo_ms, availability_ppm, latency } = {}) {
  const all = [
    rto_ms && `RTO ${duration(rto_ms)}`,
    rpo_ms && `RPO ${duration(rpo_ms)}`,
    availability_ppm && `${percent(availability_ppm)} available`,
    latency && `${percent(latency.target_ppm)} within ${duration(latency.within_ms)}`,
  ];
  return all.filter(Boolean).join(", ");
}

/** @param {Message[]} all @param {(it: Message) => number} value @param {(value: number) => string} format */
function leading(all, value, format) {
  const [first] = all.toSorted((one, other) => value(other) - value(one));
  return first && value(first) ? [keyspaceLink(first.name), ` ${format(value(first))}`] : "–";
}

/** @param {import("../page.js").Page} page */
export function keyspaces(page) {
  /** @param {Message} it */
  const bytes = (it) => Number(it.state?.bytes ?? 0);
  /** @type {Table<Message>} */
  const table = new Table(
    [
      { title: "Keyspace", cell: (it) => keyspaceLink(it.name) },
      { title: "Owner", cell: (it) => it.settings?.owner },
      { title: "Objectives", cell: (it) => objectivesInWords(it.settings) },
      numbers("Requests/s", (it) => rate(it.load), count),
      numbers("Failed/s", (it) => it.load?.failures_per_second, count),
      numbers("Mean", (it) => it.load?.mean_us, micros),
      numbers("Size", bytes, size),
      numbers("Watches", (it) => it.watch_streams, count),
      numbers("Leases", (it) => it.state?.leases, count),
    ],
    "No keyspace matches.",
    "Size",
  );
  /** @type {Message[]} */
  let all = [];
  const draw = () => table.show(all.filter((it) => `${it.name} ${it.settings?.owner ?? ""}`.includes(filter.value)));
  const filter = element("input", { type: "search", oninput: draw });
  const summary = element("div", {});
  const note = hint("A size is an estimate of one replica on disk. Watches are counted by stream.");
  page.show(
    "Keyspaces",
    summary,
    element("div", { className: "row" }, field("Name or owner", filter)),
    table.element,
    note,
  );
  page.repeat(2000, async () => {
    all = (await report("activity")).keyspaces ?? [];
    update(
      summary,
      facts([
        ["Keyspaces", count(all.length)],
        ["Total size", size(all.reduce((sum, it) => sum + bytes(it), 0))],
        ["Largest", leading(all, bytes, size)],
        [
          "Hottest",
          leading(
            all,
            (it) => rate(it.load),
            (value) => `${count(value)}/s`,
          ),
        ],
      ]),
    );
    draw();
  });
}
