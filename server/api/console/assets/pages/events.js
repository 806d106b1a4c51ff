// What happened at a given time.

import { report } from "../api.js";
import { element, field, form, go, heading, hint, Table } from "../dom.js";
import { exactTime, time } from "../format.js";
import { incidentTable } from "./incidents.js";

/** @import { Message } from "../api.js" */

/** The time before and after the chosen one that is shown. */
const AROUND_MS = 10 * 60_000;

/** @param {import("../page.js").Page} page */
export function events(page) {
  const chosen = Date.parse(page.parameter("at"));
  const [from, to] = chosen ? [chosen - AROUND_MS, chosen + AROUND_MS] : [0, Number.POSITIVE_INFINITY];
  const input = element("input", { type: "datetime-local", value: chosen ? time(chosen).slice(0, 16) : "" });
  const show = () => go("events", input.value ? { at: new Date(input.value).toISOString() } : {});
  const incidents = incidentTable("No incident in this time.");
  /** @type {Table<Message>} */
  const table = new Table(
    [
      { title: "Time", cell: (it) => element("span", { className: "whole" }, exactTime(it.at_ms)) },
      { title: "Kind", cell: (it) => it.kind },
      { title: "Subject", cell: (it) => element("span", { className: "whole" }, it.subject) },
      { title: "Event", cell: (it) => it.text },
    ],
    "No event in this time. The cluster keeps its last 1,000.",
  );
  const scope = hint(
    chosen ? "Ten minutes before and after that time, newest first." : "The latest events, newest first.",
  );
  const choice = form("Show", show, field("Around this local time", input));
  page.show(
    "Events",
    choice,
    scope,
    chosen ? [heading("Incidents"), incidents.element, heading("Events")] : [],
    table.element,
  );
  page.repeat(5000, async () => {
    const [answer, list] = await Promise.all([report("events", { since_ms: from }), report("incidents")]);
    table.show((answer.events ?? []).filter((/** @type {Message} */ it) => it.at_ms <= to).reverse());
    incidents.show(
      (list.incidents ?? []).filter((/** @type {Message} */ it) => it.began_at_ms <= to && !(it.ended_at_ms < from)),
    );
  });
}
