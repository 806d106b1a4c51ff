// What the user may do, so that the pages offer nothing else. The node still checks each request.

import { call } from "./api.js";
import { after, below } from "./bytes.js";

/** @import { Message } from "./api.js" */
/** @typedef {"READ" | "WRITE"} Access */
/** @typedef {{key: string, range_end?: string}} Keys In base64. */

/** Until the node has described the user, the pages offer everything, and show the refusals. */
const UNKNOWN = { is_root: true };
/** Sorts after all keys, because no byte is that high. */
const NO_END = "\u0100";

/** @type {Message} */
let caller = UNKNOWN;

export async function learnCaller() {
  caller = await call("holdfast/caller", {}).catch(() => UNKNOWN);
}

/** Whether the user has the role or right that a route needs. @param {string} route */
export function mayCall(route) {
  return !caller.denied_routes?.includes(route);
}

/** @param {Access} access */
function needsNoPermission(access) {
  return Boolean(caller.is_root || (access === "READ" && caller.reads_all_keys));
}

/**
 * The user's permissions that give this access.
 * @param {Access} access
 * @param {string} [keyspace] Empty for the user's default keyspace, and missing for all keyspaces.
 */
export function permissions(access, keyspace) {
  /** @type {Message[]} */
  const all = caller.permissions ?? [];
  const here = all.filter((it) => keyspace === undefined || it.keyspace === (keyspace || caller.keyspace));
  return here.filter((it) => [access, "READWRITE"].includes(it.perm.permType ?? "READ"));
}

/** The first key and the exclusive end, as strings of bytes. @param {Keys} keys */
function bounds({ key, range_end = after(key) }) {
  return { start: atob(key), end: range_end === "AA==" ? NO_END : atob(range_end) };
}

/** Whether the permissions together cover all these keys. @param {Access} access @param {string} keyspace @param {Keys} keys */
function covers(access, keyspace, keys) {
  if (needsNoPermission(access)) return true;
  const held = permissions(access, keyspace).map((it) => bounds(it.perm));
  const wanted = bounds(keys);
  let reached = wanted.start;
  for (const { start, end } of held.sort((one, other) => (one.start < other.start ? -1 : 1))) {
    if (start <= reached && end > reached) reached = end;
  }
  return reached >= wanted.end;
}

/** @param {string} [keyspace] Missing for any keyspace. */
export function mayReadSome(keyspace) {
  return needsNoPermission("READ") || permissions("READ", keyspace).length > 0;
}

/** @param {string} keyspace @param {string} prefix In base64. */
export function mayReadBelow(keyspace, prefix) {
  return covers("READ", keyspace, below(prefix));
}

/** @param {string} keyspace */
export function mayWriteSome(keyspace) {
  return needsNoPermission("WRITE") || permissions("WRITE", keyspace).length > 0;
}

/** @param {string} keyspace @param {string} key In base64. */
export function mayWrite(keyspace, key) {
  return covers("WRITE", keyspace, { key });
}
