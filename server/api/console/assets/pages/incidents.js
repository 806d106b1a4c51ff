// The list of incidents, and one incident with its timeline and notes.

import { call, report } from "../api.js";
import {
  badge,
  element,
  facts,
  field,
  fill,
  form,
  heading,
  hint,
  keyspaceLink,
  link,
  notice,
  numbers,
  Table,
} from "../dom.js";
import { count, duration, exactTime, time } from "../format.js";

/** @import { Message } from "../api.js" */
/** @import { Page } from "../page.js" */

/** @param {Message} incident */
function lasted(incident) {
  return incident.ended_at_ms ? duration(incident.ended_at_ms - incident.began_at_ms) : badge("bad", "open");
}

/** @param {string} empty @returns {Table<Message>} */
export function incidentTable(empty) {
  return new Table(
    [
      {
        title: "Began",
        cell: (it) => element("span", { className: "whole" }, link(time(it.began_at_ms), "incident", { id: it.id })),
      },
      { title: "Cause", cell: (it) => it.causes?.join(", ") },
      { title: "Lasted", cell: lasted },
      numbers("Without writes", (it) => it.rto_ms, duration),
      numbers("Objectives missed", (it) => it.objectives_missed, count),
      numbers("Failed requests", (it) => it.failed_requests, count),
    ],
    empty,
  );
}

/** @param {Page} page */
export function incidents(page) {
  const table = incidentTable("The cluster has seen no incident.");
  /** @type {Table<Message>} */
  const recurring = new Table(
    [
      { title: "Cause", cell: (it) => it.cause },
      { title: "Latest", cell: (it) => time(it.latest_at_ms) },
      numbers("Incidents", (it) => it.incidents, count),
    ],
    "No cause has recurred.",
  );
  page.show("Incidents", table.element, heading("Causes that recur"), recurring.element);
  page.repeat(2000, async () => {
    const answer = await report("incidents");
    table.show(answer.incidents ?? []);
    recurring.show(answer.recurring ?? []);
  });
}

/** @param {Message} impact */
function objective({ rto_objective_ms: wanted, rto_ms: measured = 0, is_stopped }) {
  if (!wanted) return null;
  if (Number(measured) > Number(wanted)) return badge("bad", `${duration(wanted)}: missed`);
  return is_stopped ? duration(wanted) : badge("good", `${duration(wanted)}: met`);
}

/** @param {Page} page */
export function incident(page) {
  const id = page.parameter("id", "latest");
  let beganAt = 0;
  /** @type {Table<Message>} */
  const impacts = new Table(
    [
      {
        title: "Keyspace",
        cell: (it) => [keyspaceLink(it.keyspace), it.is_stopped && " ", it.is_stopped && badge("bad", "stopped")],
      },
      { title: "Owner", cell: (it) => it.owner },
      numbers("Without writes", (it) => it.rto_ms, duration),
      { title: "Objective", cell: objective },
      numbers("Requests", (it) => it.requests, count),
      numbers("Failed", (it) => it.failed_requests, count),
      numbers("Longest wait", (it) => it.longest_wait_ms, duration),
    ],
    "No keyspace stopped, and no request to a working node failed or waited long.",
  );
  /** @type {Table<Message>} */
  const timeline = new Table(
    [
      { title: "Time", cell: (it) => exactTime(it.at_ms).slice(11) },
      {
        title: "After",
        cell: (it) => element("span", { className: "whole" }, duration(Math.max(0, it.at_ms - beganAt))),
      },
      { title: "Subject", cell: (it) => it.subject },
      { title: "Event", cell: (it) => it.text },
    ],
    "",
  );
  const [summary, notes] = [element("div", {}), element("div", { id: "notes" })];
  const text = element("input", { name: "note", required: true, maxLength: 4000, size: 60 });
  const load = async () => {
    const { incident } = await report("incident", { id });
    beganAt = incident.began_at_ms;
    const entries = facts([
      ["Began", time(beganAt)],
      ["Lasted", lasted(incident)],
      ["Without writes", duration(incident.rto_ms)],
      ["Objectives missed", count(incident.objectives_missed)],
      ["Failed requests", count(incident.failed_requests)],
      ["Affected owners", count(incident.owners?.length)],
    ]);
    const cause = element("strong", {}, `${incident.causes?.join(", ")}. `);
    fill(summary, notice(incident.ended_at_ms ? "good" : "bad", cause, incident.healed_by?.join(" ")), entries);
    impacts.show(incident.keyspaces ?? []);
    timeline.show(incident.timeline ?? []);
    /** @type {Message[]} */
    const written = incident.notes ?? [];
    fill(
      notes,
      written.map((it) =>
        element(
          "p",
          {},
          element("span", { className: "muted" }, `${time(it.written_at_ms)} ${it.author ?? ""} `),
          it.text,
        ),
      ),
    );
  };
  const addNote = async () => {
    await call("holdfast/note", { id, text: text.value });
    text.value = "";
    await load();
  };
  page.show(
    `Incident ${id}`,
    summary,
    heading("Impact on clients"),
    impacts.element,
    heading("Timeline"),
    timeline.element,
    heading("Notes"),
    notes,
    form("Add note", () => page.attempt(addNote), field("What you found or did", text)),
    hint("For a report in Markdown: ", element("span", { className: "text" }, `holdfastctl incident report ${id}`)),
  );
  page.repeat(2000, load);
}
