// Error budgets and burn rates.

import { report } from "../api.js";
import { badge, element, gauge, hint, keyspaceLink, numbers, Table } from "../dom.js";
import { count, duration, percent } from "../format.js";

/** @import { Message } from "../api.js" */

/** @param {import("../page.js").Page} page */
export function objectives(page) {
  /** @type {Table<Message>} */
  const table = new Table(
    [
      { title: "Keyspace", cell: (it) => keyspaceLink(it.keyspace) },
      { title: "Owner", cell: (it) => it.owner },
      {
        title: "Objective",
        cell: (it) =>
          element(
            "span",
            { className: "whole" },
            percent(it.target_ppm),
            it.within_ms ? ` within ${duration(it.within_ms)}` : " available",
          ),
      },
      {
        title: "Budget left",
        cell: (it) =>
          it.is_spent ? badge("bad", "spent") : gauge(it.remaining, `${count((it.remaining ?? 0) * 100)}%`),
      },
      numbers("Requests", (it) => it.requests, count),
      numbers("Bad", (it) => it.bad_requests, count),
      numbers("Allowed bad", (it) => it.allowed_bad_requests, count),
      numbers("Burn, 5 min", (it) => it.burn_rate_5m, count),
      numbers("Burn, 1 h", (it) => it.burn_rate_1h, count),
    ],
    "No keyspace has an objective. Set one with: holdfastctl keyspace alter NAME --availability 99.9 --latency p99=50ms",
  );
  const note = hint();
  page.show("Objectives", table.element, note);
  page.repeat(5000, async () => {
    const answer = await report("budgets");
    /** @type {Message[]} */
    const budgets = answer.budgets ?? [];
    table.show(budgets.sort((one, other) => (one.remaining ?? 0) - (other.remaining ?? 0)));
    note.textContent = `A budget covers ${answer.days} days, and a burn rate of 1 spends it in that time. A spent budget stops drills and rolling restarts.`;
  });
}
