// One keyspace: its settings, its replicas, what fills it, and its leases.

import { call, report } from "../api.js";
import { escaped } from "../bytes.js";
import { badge, button, element, facts, fill, gauge, heading, hint, link, notice, numbers, Table } from "../dom.js";
import { count, duration, size } from "../format.js";
import { objectivesInWords } from "./keyspaces.js";
import { ENTRIES_IN_FLIGHT } from "./map.js";
import { rate } from "./nodes.js";

/** @import { Message } from "../api.js" */
/** @import { Page } from "../page.js" */
/** @typedef {{prefix: string, keys: number, bytes: number, history: number}} Size */

const PREFIXES_SHOWN = 20;
const LEASES_SHOWN = 50;
const LEASE_KEYS_SHOWN = 3;
/** Parts that are counted before the page asks whether to go on. A part reads about 128 MiB. */
const PARTS_AT_ONCE = 20;

/** @param {Page} page @param {string} name */
function sizesByPrefix(page, name) {
  /** @type {Map<string, Size>} */
  const sums = new Map();
  /** @type {Table<Size>} */
  const table = new Table(
    [
      {
        title: "Prefix",
        cell: (it) =>
          link(element("span", { className: "text" }, it.prefix || "(all keys)"), "keys", {
            keyspace: name,
            prefix: it.prefix,
          }),
      },
      { title: "Share", cell: (it) => gauge(share(it), `${count(100 * share(it) || 0)}%`) },
      numbers("Keys", (it) => it.keys, count),
      numbers("Size", (it) => it.bytes, size),
      numbers("Old versions", (it) => it.history, size),
    ],
    "",
  );
  /** @param {Size} it */
  const share = (it) => it.bytes / (sums.get("")?.bytes ?? 0);
  const progress = element("div", { id: "counting" }, hint("Counting…"));
  let from = "";
  const countOn = async () => {
    fill(progress, hint("Counting…"));
    for (let part = 0; part < PARTS_AT_ONCE && page.isOpen; part++) {
      const answer = await call("holdfast/sizes", { from }, name);
      for (const { prefix, keys, bytes, history_bytes } of answer.prefixes) {
        const sum = sums.get(prefix ?? "") ?? { prefix: escaped(prefix), keys: 0, bytes: 0, history: 0 };
        sum.keys += Number(keys ?? 0);
        sum.bytes += Number(bytes ?? 0);
        sum.history += Number(history_bytes ?? 0);
        sums.set(prefix ?? "", sum);
      }
      const largest = [...sums.values()].sort((one, other) => other.bytes - one.bytes).slice(0, PREFIXES_SHOWN);
      table.show(largest.sort((one, other) => (one.prefix < other.prefix ? -1 : 1)));
      from = answer.next;
      if (!from) return fill(progress, hint("Keys and values before compression. A compaction frees old versions."));
    }
    fill(progress, hint("Only the first keys are counted. ", button("Count on", start)));
  };
  const start = () => page.attempt(countOn, "sizes");
  start();
  return [table.element, progress];
}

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
        : placed.voters?.includes(member.id)
          ? "voter"
          : placed.learners?.includes(member.id) && "learner";
      return {
        member,
        role,
        lag: isLeader ? {} : placed.lags?.find((/** @type {Message} */ lag) => lag.node_id === member.id),
      };
    });
    replicas.show(rows.filter((row) => row.role));
  });
}
