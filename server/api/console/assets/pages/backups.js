// Whether each keyspace is backed up.

import { report } from "../api.js";
import { describe, fetchFindings, hasState, NO_VERDICT } from "../cluster.js";
import { badge, element, hint, keyspaceLink, notice, numbers, Table, update } from "../dom.js";
import { count, duration, plural, time } from "../format.js";

/** @import { Message } from "../api.js" */

/** @param {Message} keyspace @param {Message[]} findings @returns {[import("../dom.js").Tone, string]} */
function stateOf({ name, state }, findings) {
  const finding = findings.find((it) => it.keyspace === name) ?? findings.find((it) => !it.keyspace && !it.node_id);
  if (!state) return ["bad", "no leader"];
  if (state.revision === "1") return ["", "empty"];
  if (finding === NO_VERDICT) return ["warn", "unknown"];
  if (finding) return ["bad", finding.label];
  if (!state.backup?.revision) return ["bad", "none"];
  return state.backup.verified_at_ms ? ["good", "good"] : ["warn", "not verified yet"];
}

/** @param {import("../page.js").Page} page */
export function backups(page) {
  /** @type {Message[]} */
  let findings = [];
  /** @param {Message} keyspace */
  const state = (keyspace) => stateOf(keyspace, findings);
  /** @type {Table<Message>} */
  const table = new Table(
    [
      { title: "Keyspace", cell: (it) => keyspaceLink(it.name) },
      { title: "Backup", cell: (it) => [badge(...state(it)), " ", it.state?.backup?.error] },
      numbers("Last written", (it) => it.state?.backup?.written_at_ms ?? null, time, hasState),
      numbers("Last verified", (it) => it.state?.backup?.verified_at_ms ?? null, time, hasState),
      numbers("Oldest missing write", (it) => it.state?.backup?.lag_ms ?? null, duration, hasState),
      numbers("Backed-up revision", (it) => it.state?.backup?.revision ?? null, count, hasState),
      numbers("Current revision", (it) => it.state?.revision, count, hasState),
    ],
    "",
  );
  const verdict = element("div", {});
  const note = hint(
    "Good means written in time, read back, and equal to the keyspace. To test your credentials and keys too: ",
    element("span", { className: "text" }, "holdfastctl backup verify --all"),
    ".",
  );
  page.show("Backups", verdict, table.element, note);
  page.repeat(5000, async () => {
    const [{ nodes, keyspaces = [] }, all] = await Promise.all([report("activity"), fetchFindings()]);
    findings = all.filter((it) => it === NO_VERDICT || it.kind.startsWith("Backup"));
    const { bad = [], warn = [], good = [], "": empty = [] } = Object.groupBy(keyspaces, (it) => state(it)[0]);
    if (!nodes.some((/** @type {Message} */ node) => node.writes_backups)) {
      update(verdict, notice("warn", "No node writes backups. To start them, set backup.to on every node."));
    } else if (bad.length) {
      update(verdict, notice("bad", `${plural(bad.length, "keyspace")} without a good backup.`));
    } else if (findings.length) {
      update(verdict, notice("bad", `${describe(findings[0])}.`));
    } else if (warn.length) {
      update(verdict, notice("warn", `${plural(warn.length, "backup")} not verified yet.`));
    } else {
      update(verdict, notice("good", "Every keyspace with data has a good backup."));
    }
    table.show([...bad, ...warn, ...good, ...empty]);
  });
}
