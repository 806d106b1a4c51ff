// Who is connected.

import { report } from "../api.js";
import { missingNodes } from "../cluster.js";
import { element, facts, field, hint, keyspaceLink, numbers, Table, update } from "../dom.js";
import { count, duration } from "../format.js";

/** @import { Message } from "../api.js" */

/** @param {import("../page.js").Page} page */
export function clients(page) {
  /** @type {Table<Message>} */
  const table = new Table(
    [
      { title: "From", cell: (it) => it.address },
      { title: "To", cell: (it) => element("span", { className: "whole" }, it.node) },
      { title: "User", cell: (it) => it.user },
      { title: "Keyspace", cell: (it) => it.keyspace && keyspaceLink(it.keyspace) },
      {
        title: "Program",
        cell: (it) =>
          element("span", { title: it.agent ?? "" }, it.agent?.startsWith("Mozilla/") ? "browser" : it.agent),
      },
      numbers("Connected", (it) => it.age_ms, duration),
      numbers("Requests", (it) => it.requests, count),
      numbers("Watch streams", (it) => it.watch_streams, count),
      numbers("Lease streams", (it) => it.keep_alive_streams, count),
    ],
    "No connection matches.",
    "Requests",
  );
  /** @type {Message[]} */
  let all = [];
  const draw = () =>
    table.show(
      all.filter((it) => [it.address, it.node, it.user, it.keyspace, it.agent].join(" ").includes(filter.value)),
    );
  const filter = element("input", { type: "search", oninput: draw });
  const summary = element("div", {});
  page.show(
    "Clients",
    summary,
    element("div", { className: "row" }, field("Address, user, keyspace or program", filter)),
    table.element,
  );
  page.repeat(2000, async () => {
    /** @type {Message[]} */
    const nodes = (await report("clients")).nodes;
    all = nodes.flatMap((node) =>
      (node.connections ?? []).map((/** @type {Message} */ it) => ({ ...it, node: node.member.name })),
    );
    /** @param {string} name */
    const sum = (name) => nodes.reduce((sum, node) => sum + Number(node[name] ?? 0), 0);
    const hosts = new Set(all.map((it) => it.address.replace(/:\d+$/, "")));
    const entries = facts([
      ["Connections", count(sum("connection_count"))],
      ["Hosts", count(hosts.size)],
      ["Watches", count(sum("watches"))],
    ]);
    update(
      summary,
      missingNodes(nodes, "clients"),
      entries,
      sum("connection_count") > all.length && hint("Each node lists its 500 busiest connections."),
    );
    draw();
  });
}
