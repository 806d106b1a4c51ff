// The nodes: which is slow, which is behind, and which version each runs.

import { report } from "../api.js";
import { badge, element, fill, hint, keyspaceLink, notice, numbers, Table } from "../dom.js";
import { count, duration, micros } from "../format.js";
import { roleBadge, worstLag } from "./map.js";

/** @import { Message } from "../api.js" */

/** A node is marked as slow if a sync takes this many times as long as on the median node, and at least this long. */
const SLOW = { factor: 3, micros: 10_000 };

/** @param {Message} [load] */
export function rate(load) {
  return (load?.reads_per_second ?? 0) + (load?.writes_per_second ?? 0);
}

/** @param {Message} node */
function state(node) {
  if (!node.has_answered) return badge("bad", "no answer");
  if (node.stalled) return badge("warn", `stalled: ${node.stalled}`);
  return node.isSlow ? badge("warn", "slow disk") : badge("good", "up");
}

/** @param {import("../page.js").Page} page */
export function nodes(page) {
  /** @type {Table<Message>} */
  const table = new Table(
    [
      { title: "Node", cell: (it) => element("span", { className: "whole" }, it.member.name) },
      { title: "Zone", cell: (it) => element("span", { className: "whole" }, it.member.zone) },
      { title: "State", cell: (it) => [state(it), " ", roleBadge(it.member)] },
      { title: "Version", cell: (it) => it.version },
      numbers("Up for", (it) => it.uptime_ms, duration),
      numbers("Requests/s", (it) => rate(it.load), count),
      numbers("Mean request", (it) => it.load?.mean_us, micros),
      numbers("Slowest", (it) => it.load?.longest_us, micros),
      numbers("Disk sync", (it) => it.sync_us, micros),
      {
        title: "Replicas",
        cell: (it) =>
          it.lag
            ? [`${count(it.lag.entries)} entries behind in `, keyspaceLink(it.lag.name)]
            : it.has_answered && "current",
      },
    ],
    "",
  );
  const warnings = element("div", {});
  page.show("Nodes", warnings, table.element, hint("Requests and syncs are those of the last five seconds."));
  page.repeat(2000, async () => {
    const [activity, overview, { peers }] = await Promise.all(
      ["activity", "overview", "peers"].map((it) => report(it)),
    );
    /** @type {Message[]} */
    const nodes = activity.nodes;
    const syncs = nodes
      .map((node) => Number(node.sync_us ?? 0))
      .filter(Boolean)
      .sort((a, b) => a - b);
    const slowFrom = Math.max(SLOW.micros, SLOW.factor * syncs[(syncs.length - 1) >> 1]);
    const rows = nodes.map((node) => ({
      ...node,
      isSlow: Number(node.sync_us) >= slowFrom,
      stalled: peers.find((/** @type {Message} */ peer) => peer.node_id === node.member.id)?.stalled_part,
      lag: worstLag(overview.keyspaces, node.member.id),
    }));
    table.show(rows);
    fill(
      warnings,
      nodes.map((node) =>
        (node.warnings ?? []).map((/** @type {string} */ text) => notice("warn", `${node.member.name}: ${text}`)),
      ),
    );
  });
}
