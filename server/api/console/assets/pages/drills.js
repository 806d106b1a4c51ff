// The scoreboard of drills: scenario by keyspace.

import { report } from "../api.js";
import { badge, element, fill, hint, keyspaceLink, Table } from "../dom.js";
import { time } from "../format.js";

/** @import { Message } from "../api.js" */

/** @type {Record<string, import("../dom.js").Tone>} */
const TONES = { passed: "good", failed: "bad", aborted: "warn" };

/** @param {Message} drill @returns {import("../dom.js").Column<Message>} */
function column(drill) {
  /** @type {Map<string, Message>} */
  const results = new Map(drill.results?.map((/** @type {Message} */ it) => [it.keyspace, it]));
  /** @param {Message} keyspace */
  const cell = ({ name }) => {
    const result = results.get(name);
    if (!result) return badge("", "never");
    const summary = element("div", { className: "muted" }, result.summary);
    return [badge(TONES[result.verdict], result.verdict), ` ${time(result.drilled_at_ms).slice(0, 16)}`, summary];
  };
  return { title: drill.scenario, cell };
}

/** @param {import("../page.js").Page} page */
export function drills(page) {
  const board = element("div", {});
  /** @type {Table<Message>} */
  const table = new Table([], "");
  page.show(
    "Drills",
    board,
    hint("For this table in Markdown: ", element("span", { className: "text" }, "holdfastctl drills --markdown")),
  );
  page.repeat(5000, async () => {
    const [{ drills }, { keyspaces }] = await Promise.all([report("drills"), report("activity")]);
    if (!drills) return fill(board, hint("No drill has run. Start one with: holdfast-jepsen drill PLAN.toml"));
    table.columns = [{ title: "Keyspace", cell: (it) => keyspaceLink(it.name) }, ...drills.map(column)];
    table.show(keyspaces ?? []);
    if (!board.contains(table.element)) fill(board, table.element);
  });
}
