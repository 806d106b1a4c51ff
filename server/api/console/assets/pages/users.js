// Users, their roles, and what each role may do in each keyspace. The page changes nothing.

import { call } from "../api.js";
import { below, escaped } from "../bytes.js";
import { element, heading, hint, notice, Table, update } from "../dom.js";

/** @import { Message } from "../api.js" */

/** Each user and each role takes its own requests. A browser sends six at once. */
const REQUESTS_AT_ONCE = 6;
const PAUSE_MS = 5000;
/** @type {Record<string, string>} */
const ACCESS = { READ: "read", WRITE: "write", READWRITE: "read and write" };

/** @param {Message} permission */
function inWords({ keyspace, perm: { permType = "READ", key = "", range_end } }) {
  /** @param {string} bytes */
  const shown = (bytes) => element("span", { className: "text" }, escaped(bytes));
  /** @type {import("../dom.js").Part[]} */
  let keys = ["from ", shown(key), " to before ", shown(range_end)];
  if (range_end === below(key).range_end) keys = ["prefix ", shown(key)];
  if (range_end === "AA==") keys = ["", "AA=="].includes(key) ? ["all keys"] : ["from ", shown(key), " on"];
  if (!range_end) keys = ["key ", shown(key)];
  return element("div", {}, `${ACCESS[permType]} in ${keyspace}: `, keys);
}

/** @param {Message} right */
function rightInWords({ kind, keyspace = "" }) {
  return `${String(kind).replace("RIGHT_KIND_", "").toLowerCase()} ${keyspace}`.trim();
}

/** @param {string} role */
async function readRole(role) {
  return { ...(await call("auth/role/get", { role })), ...(await call("holdfast/rights", { role })) };
}

/** @param {import("../page.js").Page} page */
export function users(page) {
  /** @type {Message[]} */
  const all = [];
  /** @type {Table<Message>} */
  const users = new Table(
    [
      { title: "User", cell: (it) => it.name },
      { title: "Roles", cell: (it) => it.roles?.join(", ") ?? "none" },
    ],
    "There is no user.",
  );
  /** @param {Message} role */
  const holders = (role) => all.filter((user) => user.roles?.includes(role.name)).map((user) => user.name);
  /** @type {Table<Message>} */
  const roles = new Table(
    [
      { title: "Role", cell: (it) => it.name },
      { title: "Users", cell: (it) => holders(it).join(", ") || "none" },
      {
        title: "Permissions",
        cell: (it) => (it.name === "root" ? "everything" : (it.holdfast_permissions?.map(inWords) ?? "none")),
      },
      {
        title: "Rights",
        cell: (it) => (it.name === "root" ? "all" : (it.rights?.map(rightInWords).join(", ") ?? "none")),
      },
    ],
    "There is no role.",
  );
  const status = element("div", {});
  page.show(
    "Users and roles",
    status,
    heading("Users"),
    element("div", { id: "users" }, users.element),
    hint("To see a user's default keyspace: ", element("span", { className: "text" }, "holdfastctl user get NAME")),
    heading("Roles"),
    element("div", { id: "roles" }, roles.element),
    hint("To change them: ", element("span", { className: "text" }, "holdfastctl user, holdfastctl role")),
  );
  /**
   * @param {Table<Message>} table
   * @param {Message[]} rows
   * @param {string[] | undefined} names
   * @param {(name: string) => Promise<Message>} get
   */
  const list = async (table, rows, names = [], get) => {
    do {
      const some = names.slice(rows.length, rows.length + REQUESTS_AT_ONCE);
      rows.push(...(await Promise.all(some.map(async (name) => ({ ...(await get(name)), name })))));
      table.show(rows);
    } while (rows.length < names.length && page.isOpen);
  };
  /** The revision of the users and roles that the tables show in full. @type {string | undefined} */
  let shown;
  page.repeat(PAUSE_MS, async () => {
    const { enabled, authRevision } = await call("auth/status", {});
    const off = notice("warn", "Authentication is off. Every client may read and write all keys.");
    update(status, enabled ? notice("good", "Authentication is on.") : off);
    if (shown === String(authRevision)) return;
    all.length = 0;
    await list(users, all, (await call("auth/user/list", {})).users, (name) => call("auth/user/get", { name }));
    await list(roles, [], (await call("auth/role/list", {})).roles, readRole);
    shown = String(authRevision);
  });
}
