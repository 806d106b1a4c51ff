// One keyspace: its settings, its replicas, what fills it, and its leases.

import { call, report } from "../api.js";
import { escaped } from "../bytes.js";
import { badge, button, element, facts, fill, heading, hint, link, notice, numbers, Table } from "../dom.js";
import { count, duration, size } from "../format.js";
import { objectivesInWords } from "./keyspaces.js";
import { ENTRIES_IN_FLIGHT } from "./map.js";
import { rate } from "./nodes.js";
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
      numbers("Granted", (it) => it.grantedTTL * 1000, duration),
      numbers("Left", (it) => Math.max(0, it.TTL ?? 0) * 1000, duration),
      numbers("Keys", (it) => it.keys?.length, count),
      {
        title: "First keys",
        cell: (it) =>
          element("span", { className: "text" }, it.keys?.slice(0, LEASE_KEYS_SHOWN).map(escaped).join("\n")),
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
  const box = element(
    "div",
    {},
    button("List the leases", () => page.attempt(load)),
  );
  return box;
}

/** @param {Page} page */
export function keyspace(page) {
  const name = page.parameter("name");
  const summary = element("div", {});
  /** @type {Table<Message>} */
  const replicas = new Table(
    [
      { title: "Node", cell: (it) => it.member.name },
      { title: "Zone", cell: (it) => it.member.zone },
      { title: "Role", cell: (it) => it.role },
      {
        title: "Progress",
        cell: (it) =>
          it.lag
            ? badge("good", it.lag.entries > ENTRIES_IN_FLIGHT ? `${count(it.lag.entries)} entries behind` : "current")
            : badge("bad", "not replicating"),
      },
    ],
    "",
  );
  page.show(
    `Keyspace ${name}`,
    summary,
    link("Browse the keys", "keys", { keyspace: name }),
    heading("Size by prefix"),
    sizesByPrefix(page, name),
    heading("Replicas"),
    replicas.element,
    heading("Leases"),
    leases(page, name),
  );
  page.repeat(2000, async () => {
    const [activity, overview] = await Promise.all([report("activity"), report("overview")]);
    const [own, placed] = [activity, overview].map((all) =>
      all.keyspaces?.find((/** @type {Message} */ it) => it.name === name),
    );
    if (!own || !placed) return;
    const entries = facts([
      ["Owner", own.settings?.owner ?? "–"],
      ["Home", placed.home ?? "–"],
      ["Objectives", objectivesInWords(own.settings) || "–"],
      ["Requests/s", count(rate(own.load))],
      ["On disk", size(own.state?.bytes)],
      ["Revision", count(own.state?.revision)],
    ]);
    fill(
      summary,
      placed.risks?.map((/** @type {string} */ risk) => notice("warn", risk)),
      entries,
    );
    /** @type {Message[]} */
    const nodes = activity.nodes;
    const rows = nodes.map(({ member }) => {
      const isLeader = placed.leader === member.id;
      const role = isLeader
        ? "leader"
        : ["voter", "reader", "learner"].find((it) => placed[`${it}s`]?.includes(member.id));
      return {
        member,
        role,
        lag: isLeader ? {} : placed.lags?.find((/** @type {Message} */ lag) => lag.node_id === member.id),
      };
    });
    replicas.show(rows.filter((row) => row.role));
  });
}
