// One node: its addresses, its disk, its memory, its charts and its replicas.

import { members, report } from "../api.js";
import { LiveCharts, NODE_MEASURES } from "../charts.js";
import { Cluster, nodeName, nodeRole, replicaRole } from "../cluster.js";
import { badge, element, facts, heading, keyspaceLink, notice, Table, unknown, update } from "../dom.js";
import { count, duration, size } from "../format.js";

/** @import { Message } from "../api.js" */

/** @param {import("../page.js").Page} page */
export function node(page) {
  const id = page.parameter("id");
  const cluster = new Cluster(page);
  const summary = element("div", {});
  /** @type {Table<Message>} */
  const replicas = new Table(
    [
      { title: "Keyspace", cell: (it) => keyspaceLink(it.name) },
      { title: "Role", cell: (it) => replicaRole(it, id) },
      { title: "Progress", cell: (it) => cluster.progress(it, id) },
      { title: "Leader", cell: (it) => cluster.leader(it) },
      { title: "Health", cell: (it) => badge(...cluster.health(it)) },
    ],
    "This node has no replica.",
  );
  const charts = new LiveCharts(cluster, NODE_MEASURES, { node: id });
  /** @type {Table<Message>} */
  const budgets = new Table(
    [
      { title: "Part", cell: (it) => it.name },
      { title: "At most", cell: (it) => size(it.bytes) },
    ],
    "This node has not reported its budgets.",
  );
  page.show("Node", summary, charts.element, heading("Replicas"), replicas.element, heading("Memory"), budgets.element);
  /** @type {Message} */
  let own = {};
  const draw = cluster.followPlacement(() => {
    const member = members.get(id);
    if (!member) return update(summary, notice("bad", `No member has the id ${id}.`));
    page.rename(`Node ${nodeName(id)}`);
    const held = cluster.keyspaces.filter((it) => replicaRole(it, id));
    const { led = [], others = [] } = Object.groupBy(held, (it) => (it.leader === id ? "led" : "others"));
    const phase = member.state?.replace("MEMBER_STATE_", ", ").toLowerCase() ?? "";
    /** @param {string} text */
    const ifKnown = (text) => (own.has_answered ? text : unknown());
    update(
      summary,
      own.warnings?.map((/** @type {string} */ text) => notice("warn", text)),
      facts([
        ["State", badge(...cluster.nodeState(id))],
        ["Zone", member.zone],
        ["Role", nodeRole(member) + phase],
        ["Client address", member.client_url ?? "–"],
        ["Peer address", member.peer_url],
        ["Member id", id],
      ]),
      facts([
        ["Version", ifKnown(own.version)],
        ["Up for", ifKnown(duration(own.uptime_ms))],
        ["Data on disk", ifKnown(size(own.data_bytes))],
        ["Free disk space", ifKnown(size(own.free_bytes))],
        ["Memory limit", own.memory_limit_bytes ? size(own.memory_limit_bytes) : unknown()],
        ["Connections", ifKnown(count(own.connection_count))],
        ["Replicas", `${count(held.length)}, leads ${count(led.length)}`],
      ]),
    );
    replicas.show([...led, ...others]);
    budgets.show(own.memory_budgets ?? []);
  });
  page.repeat(4000, async () => {
    own = (await report("activity")).nodes.find((/** @type {Message} */ it) => it.member.id === id) ?? {};
    draw();
  });
}
