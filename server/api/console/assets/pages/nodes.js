// The nodes: which is slow, which is behind, and which version each runs.

import { report } from "../api.js";
import { Cluster, hasAnswered, nodeLink, nodeRole, rate } from "../cluster.js";
import { badge, element, hint, keyspaceLink, notice, numbers, Table, update } from "../dom.js";
import { count, duration, micros, size } from "../format.js";

/** @import { Message } from "../api.js" */

/** A node is marked as slow if a sync takes this many times as long as on the median node, and at least this long. */
const SLOW = { factor: 3, micros: 10_000 };

/** @param {import("../page.js").Page} page */
export function nodes(page) {
  const cluster = new Cluster(page);
  /** @param {Message} node */
  const state = ({ member, isSlow }) => {
    const [tone, text] = cluster.nodeState(member.id);
    const role = member.role && badge("", nodeRole(member));
    return [tone === "good" && isSlow ? badge("warn", "slow disk") : badge(tone, text), " ", role];
  };
  /** @type {Table<Message>} */
  const table = new Table(
    [
      { title: "Node", cell: (it) => nodeLink(it.member.id) },
      { title: "Zone", cell: (it) => element("span", { className: "whole" }, it.member.zone) },
      { title: "State", cell: state },
      { title: "Version", cell: (it) => it.version },
      numbers("Up for", (it) => it.uptime_ms, duration, hasAnswered),
      numbers("Requests/s", (it) => rate(it.load), count, hasAnswered),
      numbers("Mean", (it) => it.load?.mean_us ?? null, micros, hasAnswered),
      numbers("Slowest", (it) => it.load?.longest_us ?? null, micros, hasAnswered),
      numbers("Disk sync", (it) => it.sync_us ?? null, micros, hasAnswered),
      numbers("Data", (it) => it.data_bytes, size, hasAnswered),
      numbers("Free", (it) => it.free_bytes, size, hasAnswered),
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
  /** @type {Message[]} */
  let nodes = [];
  const draw = cluster.followPlacement(() => {
    const syncs = nodes
      .map((node) => Number(node.sync_us ?? 0))
      .filter(Boolean)
      .sort((a, b) => a - b);
    const slowFrom = Math.max(SLOW.micros, SLOW.factor * syncs[(syncs.length - 1) >> 1]);
    const rows = nodes.map((node) => ({
      ...node,
      isSlow: Number(node.sync_us) >= slowFrom,
      lag: cluster.worstLag(node.member.id),
    }));
    table.show(rows);
    update(
      warnings,
      nodes.map((node) =>
        (node.warnings ?? []).map((/** @type {string} */ text) => notice("warn", `${node.member.name}: ${text}`)),
      ),
    );
  });
  page.repeat(2000, async () => {
    nodes = (await report("activity")).nodes;
    draw();
  });
}
