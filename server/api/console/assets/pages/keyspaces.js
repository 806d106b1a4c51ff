// All keyspaces: which is in trouble, which is hot, and which takes the space.

import { report } from "../api.js";
import { Cluster, hasState, missingNodes, rate } from "../cluster.js";
import { badge, element, facts, field, hint, keyspaceLink, numbers, Table, unknown, update } from "../dom.js";
import { count, duration, micros, percent, size } from "../format.js";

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

/** @param {Message} keyspace */
function bytes(keyspace) {
  return Number(keyspace.state?.bytes ?? 0);
}

/** @param {Message[]} all */
function totalSize(all) {
  const known = all.filter(hasState);
  if (!known.length) return unknown();
  const total = size(known.reduce((sum, it) => sum + bytes(it), 0));
  return known.length < all.length ? `at least ${total}` : total;
}

/** @param {import("../page.js").Page} page */
export function keyspaces(page) {
  const cluster = new Cluster(page);
  /** @param {Message} it */
  const health = (it) => [
    badge(...cluster.health(it)),
    ...cluster.notices(it).map((notice) => [" ", badge("warn", notice.label)]),
  ];
  /** @type {Table<Message>} */
  const table = new Table(
    [
      { title: "Keyspace", cell: (it) => keyspaceLink(it.name) },
      { title: "Health", cell: health },
      { title: "Home", cell: (it) => cluster.home(it) },
      { title: "Leader", cell: (it) => cluster.leader(it) },
      { title: "Owner", cell: (it) => it.owner },
      numbers("Requests/s", (it) => rate(it.load), count),
      numbers("Failed/s", (it) => it.load?.failures_per_second, count),
      numbers("Mean", (it) => it.load?.mean_us ?? null, micros),
      numbers("Size", bytes, size, hasState),
      numbers("Watches", (it) => it.watch_streams, count),
      numbers("Leases", (it) => it.state?.leases, count, hasState),
    ],
    "No keyspace matches.",
    "Size",
  );
  const filter = element("input", { type: "search", oninput: () => draw() });
  const summary = element("div", {});
  const note = hint(
    "A size is an estimate of one replica on disk. Watches are counted by stream. The keyspace system holds the cluster's own records, and is not measured.",
  );
  page.show(
    "Keyspaces",
    summary,
    element("div", { className: "row" }, field("Name, health, home or owner", filter)),
    table.element,
    note,
  );
  /** By name. @type {Map<string, Message> | undefined} */
  let activities;
  /** @type {Message[]} */
  let nodes = [];
  const draw = cluster.followPlacement(() => {
    if (!activities) return;
    const all = cluster.keyspaces.map((it) => ({ ...activities?.get(it.name), ...it }));
    update(
      summary,
      missingNodes(nodes, "requests and watches"),
      facts([
        ["Keyspaces", count(all.length)],
        ["Healthy", count(all.filter((it) => cluster.health(it)[0] === "good").length)],
        ["Total size", totalSize([...activities.values()])],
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
    table.show(
      all.filter((it) => [it.name, cluster.health(it)[1], it.home, it.owner].join(" ").includes(filter.value)),
    );
  });
  page.repeat(4000, async () => {
    const answer = await report("activity");
    nodes = answer.nodes;
    activities = new Map(answer.keyspaces?.map((/** @type {Message} */ it) => [it.name, it]));
    draw();
  });
}
