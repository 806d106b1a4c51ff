// One keyspace: its settings, its charts, its replicas, what fills it, and its leases.

import { call, report } from "../api.js";
import { escaped, label } from "../bytes.js";
import { mayReadBelow, mayReadSome } from "../caller.js";
import { LiveCharts, MEASURES } from "../charts.js";
import { Cluster, nodeLink, rate, replicaRole } from "../cluster.js";
import {
  badge,
  button,
  element,
  facts,
  fill,
  heading,
  hint,
  link,
  notice,
  numbers,
  Table,
  unknown,
  update,
} from "../dom.js";
import { count, duration, size } from "../format.js";
import { objectivesInWords } from "./keyspaces.js";
import { sizesByPrefix } from "./sizes.js";

/** @import { Message } from "../api.js" */
/** @import { Page } from "../page.js" */

const LEASES_SHOWN = 50;
const LEASE_KEYS_SHOWN = 3;

/** @param {Page} page @param {string} name */
function leases(page, name) {
  /** @type {Table<Message>} */
  const table = new Table(
    [
      {
        title: "Lease",
        cell: (it) => element("span", { className: "text" }, BigInt.asUintN(64, BigInt(it.ID)).toString(16)),
      },
      numbers("Granted", (it) => (it.grantedTTL ? it.grantedTTL * 1000 : null), duration),
      numbers("Left", (it) => Math.max(0, it.TTL ?? 0) * 1000, duration),
      numbers("Keys", (it) => it.keys?.length, count),
      {
        title: "First keys",
        cell: (it) =>
          element(
            "span",
            { className: "text" },
            it.keys?.slice(0, LEASE_KEYS_SHOWN).map(escaped).map(label).join("\n"),
          ),
      },
    ],
    "There is no lease.",
  );
  const load = async () => {
    /** @type {Message[]} */
    const all = (await call("lease/leases", {}, name)).leases ?? [];
    const details = all.slice(0, LEASES_SHOWN).map(({ ID }) => call("lease/timetolive", { ID, keys: true }, name));
    fill(
      box,
      table.show(await Promise.all(details)),
      all.length > LEASES_SHOWN && hint(`The first ${LEASES_SHOWN} of ${count(all.length)}.`),
    );
  };
  const problem = element("div", {});
  const list = button("List the leases", () => page.attemptIn(problem, load));
  const box = element("div", {}, problem, list);
  return box;
}

/** @param {Page} page */
export function keyspace(page) {
  const name = page.parameter("name");
  const cluster = new Cluster(page);
  const summary = element("div", {});
  /** @type {Table<Message>} */
  const replicas = new Table(
    [
      { title: "Node", cell: (it) => nodeLink(it.id) },
      { title: "Zone", cell: (it) => it.zone },
      { title: "Role", cell: (it) => replicaRole(it.placed, it.id) },
      { title: "Progress", cell: (it) => cluster.progress(it.placed, it.id) },
    ],
    "",
  );
  const { requests, failures, slowestLag, writes, reads, data } = MEASURES;
  const details = element(
    "div",
    {},
    mayReadSome(name) && link("Browse the keys", "keys", { keyspace: name }),
    new LiveCharts(cluster, [requests, failures, slowestLag, writes, reads, data], { keyspace: name }).element,
    heading("Replicas"),
    replicas.element,
    mayReadBelow(name, "") && [heading("Size by prefix"), ...sizesByPrefix(page, name)],
    mayReadSome(name) && [heading("Leases"), leases(page, name)],
  );
  page.show(`Keyspace ${name}`, summary, details);
  /** @type {Message | undefined} */
  let own;
  const draw = cluster.followPlacement(() => {
    const placed = cluster.keyspaces.find((it) => it.name === name);
    details.hidden = !placed;
    if (!placed) return update(summary, notice("bad", "This keyspace does not exist."));
    if (!own) return;
    const entries = facts([
      ["Health", badge(...cluster.health(placed))],
      ["Home", cluster.home(placed) ?? "–"],
      ["Leader", cluster.leader(placed) ?? "–"],
      ["Owner", placed.owner ?? "–"],
      ["Objectives", objectivesInWords(own.settings) || "–"],
      ["Requests/s", count(rate(own.load))],
      ["On disk", own.state ? size(own.state.bytes) : unknown()],
      ["Revision", own.state ? count(own.state.revision) : unknown()],
    ]);
    update(
      summary,
      placed.risks?.map((/** @type {string} */ risk) => notice("warn", risk)),
      entries,
    );
    replicas.show(cluster.nodes.filter((node) => replicaRole(placed, node.id)).map((node) => ({ ...node, placed })));
  });
  page.repeat(4000, async () => {
    own = (await report("activity")).keyspaces?.find((/** @type {Message} */ it) => it.name === name);
    draw();
  });
}
