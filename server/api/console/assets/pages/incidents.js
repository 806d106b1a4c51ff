// The list of incidents, and one incident with its charts, timeline and notes.

import { call, report } from "../api.js";
import { mayCall } from "../caller.js";
import { Charts, MEASURES, outages } from "../charts.js";
import { memberLink, rate, hasAnswered } from "../cluster.js";
import {
  badge,
  element,
  facts,
  field,
  form,
  heading,
  hint,
  keyspaceLink,
  link,
  notice,
  numbers,
  Table,
  update,
} from "../dom.js";
import { count, duration, exactTime, time } from "../format.js";
import { COARSE_SPAN_MS, FINE_SPAN_MS, Series, seriesOf } from "../series.js";

/** @import { Message } from "../api.js" */
/** @import { Page } from "../page.js" */

/** The time before and after an incident that its charts show. */
const MARGIN_MS = 30_000;

/** Requests that reached no working node are not counted, so a count never stands alone. @param {Message} incident */
function failedRequests({ failed_requests, unknowns }) {
  return `${count(failed_requests)}${unknowns ? " counted, others unknown" : ""}`;
}

/** @param {Message} incident */
function drillBadge({ drill }) {
  return drill && [badge("", `drill: ${drill}`), " "];
}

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
      { title: "Cause", cell: (it) => [drillBadge(it), it.causes?.join(", ")].flat() },
      { title: "Lasted", cell: lasted },
      numbers("Without writes", (it) => it.rto_ms, duration),
      numbers("Recovery time objectives missed", (it) => it.objectives_missed, count),
      { ...numbers("Failed requests", (it) => it.failed_requests, count), cell: failedRequests },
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

/** @param {string} title @param {string[]} [sentences] */
function statements(title, sentences) {
  const items = sentences?.map((text) => element("li", {}, text));
  return items && [heading(title), element("ul", { className: "card statements" }, items)];
}

/** @param {Message} node A failed node, as its peers last saw it. */
function clientsOf({ has_answered, client_groups }) {
  if (!has_answered) return "unknown";
  /** @param {Message} group */
  const inWords = ({ connections, host, agent, user, keyspace }) => {
    const program = agent?.startsWith("Mozilla/") ? "browser" : agent;
    const details = [program, user && `user ${user}`, keyspace && `keyspace ${keyspace}`].filter(Boolean);
    return element("div", {}, [`${count(connections)} from ${host}`, ...details].join(", "));
  };
  return client_groups?.map(inWords) ?? "none";
}

/**
 * The charts of an incident. Its own points are stored late, so those of a young incident come from the nodes too.
 * @param {Page} page
 */
function incidentCharts(page) {
  const { requests, failures, lag, writes, reads, slowest } = MEASURES;
  const charts = new Charts(page, [requests, failures, lag, writes, reads, slowest]);
  const [fine, coarse] = [FINE_SPAN_MS, COARSE_SPAN_MS].map((spanMs) => new Series("", spanMs));
  // The console may still have the points that a failed node has lost.
  for (const { member, points } of seriesOf("")[0].tracks.values()) fine.add({ member, points: [...points.values()] });
  /** @param {Message} incident */
  const show = async (incident) => {
    const fromMs = incident.began_at_ms - MARGIN_MS;
    const endMs = Number(incident.ended_at_ms ?? Number.POSITIVE_INFINITY) + MARGIN_MS;
    charts.events = incident.timeline ?? [];
    for (const node of incident.chart ?? []) fine.add(node);
    /** @param {Series} series */
    const complete = async (series) => {
      const isInSpan = series.nowMs - series.spanMs < Number(incident.began_at_ms);
      if (isInSpan && !series.times().some((at) => at > endMs)) await series.load();
      return series.times().filter((at) => fromMs <= at && at <= endMs);
    };
    let [series, times] = [fine, await complete(fine)];
    if (!times.length) [series, times] = [coarse, await complete(coarse)];
    charts.element.hidden = !times.length;
    if (!times.length || !page.isOpen) return;
    for (const { member } of incident.failed_nodes ?? []) if (member) series.add({ member });
    charts.incidents = [incident];
    charts.outages = outages(incident, series.nowMs);
    charts.show(series, fromMs, Math.max(...times));
  };
  return { element: charts.element, show };
}

/** @param {Page} page */
export function incident(page) {
  const id = page.parameter("id", "latest");
  let [beganAt, isSettled] = [0, false];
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
  /** @type {Table<Message>} */
  const failedNodes = new Table(
    [
      { title: "Node", cell: (it) => memberLink(it.member) },
      { title: "Zone", cell: (it) => it.member.zone },
      numbers("Requests/s before", (it) => rate(it.load), count, hasAnswered),
      numbers("Connections", (it) => it.connection_count, count, hasAnswered),
      { title: "Clients", cell: clientsOf },
    ],
    "No node stopped answering.",
  );
  const charts = incidentCharts(page);
  const [summary, notes] = [element("div", {}), element("div", { id: "notes" })];
  const text = element("input", { name: "note", required: true, maxLength: 4000, size: 60 });
  const load = async () => {
    const { incident } = await report("incident", { id });
    beganAt = incident.began_at_ms;
    isSettled = incident.ended_at_ms < Date.now() - 2 * MARGIN_MS;
    page.rename(`Incident ${incident.id}`);
    const entries = facts([
      ["Began", time(beganAt)],
      ["Lasted", lasted(incident)],
      ["Without writes", duration(incident.rto_ms)],
      ["Recovery time objectives missed", count(incident.objectives_missed)],
      ["Failed requests", failedRequests(incident)],
      ["Affected owners", count(incident.owners?.length)],
    ]);
    const cause = element("strong", {}, `${incident.causes?.join(", ")}. `);
    update(
      summary,
      notice(incident.ended_at_ms ? "good" : "bad", drillBadge(incident), cause, incident.healed_by?.join(" ")),
      entries,
      statements("What the cluster cannot know", incident.unknowns),
      statements("Recovery", incident.recovery),
    );
    failedNodes.show(incident.failed_nodes ?? []);
    impacts.show(incident.keyspaces ?? []);
    timeline.show(incident.timeline ?? []);
    /** @type {Message[]} */
    const written = incident.notes ?? [];
    update(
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
    await charts.show(incident);
  };
  const addNote = async () => {
    await call("holdfast/note", { id, text: text.value });
    text.value = "";
    await load();
  };
  page.show(
    `Incident ${id}`,
    summary,
    charts.element,
    heading("Impact on clients"),
    impacts.element,
    heading("Clients of the failed nodes"),
    element("div", { id: "failed-nodes" }, failedNodes.element),
    heading("Timeline"),
    timeline.element,
    heading("Notes"),
    notes,
    mayCall("holdfast/note") && form("Add note", () => page.attempt(addNote), field("What you found or did", text)),
    hint("For a report in Markdown: ", element("span", { className: "text" }, `holdfastctl incident report ${id}`)),
  );
  // The answer tells current members from former ones. The page works without it.
  report("activity").catch(() => {});
  page.repeat(() => (isSettled ? 10_000 : 2000), load);
}
