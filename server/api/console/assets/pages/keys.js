// Browses and searches the keys of a keyspace. The address has the whole question, so it can be shared.

import { call, defaultKeyspace, report } from "../api.js";
import { after, below, escaped, fromEscaped, label } from "../bytes.js";
import { mayReadBelow, mayReadSome, mayWriteSome, permissions } from "../caller.js";
import { button, element, field, fill, form, go, hint, link, numbers, Table } from "../dom.js";
import { count, plural } from "../format.js";

/** @import { Message } from "../api.js" */
/** @typedef {(show: (entries: Message[], text: string, hasMore: boolean) => void) => Promise<void>} Reader */

const PAGE_KEYS = 50;
/** A search reads keys in steps of this many, and asks whether to go on after so many steps. */
const SEARCH = { keys: 5000, steps: 40 };
/** Stands for the keyspace of requests that name none. */
export const UNNAMED = "(your default)";

/**
 * A list of the keyspaces in which the user may read keys.
 * @param {import("../page.js").Page} page
 * @param {string} chosen
 * @param {() => void} onchange
 */
function keyspaceChoice(page, chosen, onchange) {
  /** @param {string[]} names */
  const options = (names) =>
    [...new Set(names)].map((value) => element("option", { value, selected: value === chosen }, value || UNNAMED));
  const choice = element("select", { onchange }, options([chosen]));
  page.attempt(async () => {
    /** @type {Message[]} */
    const all = (await report("activity")).keyspaces ?? [];
    const readable = [defaultKeyspace(), ...all.map((it) => it.name)].filter(mayReadSome);
    fill(choice, options([...readable, chosen]));
  }, "keyspaces");
  return choice;
}

/**
 * Reads the keys and folders directly below a prefix, a page for each call. It counts nothing, so it is always fast.
 * @param {string} keyspace
 * @param {string} prefix In base64.
 * @param {string} at The revision. Empty for the latest.
 * @returns {Reader}
 */
function folderReader(keyspace, prefix, at) {
  const request = { prefix, from: "", limit: PAGE_KEYS, revision: at || 0 };
  return async (show) => {
    const { revision, entries = [], next } = await call("holdfast/keys", request, keyspace);
    Object.assign(request, { revision, from: next });
    const folders = entries.filter((/** @type {Message} */ it) => it.is_folder).length;
    const text = `${plural(folders, "folder")} and ${plural(entries.length - folders, "key")} at revision ${revision}. `;
    show(entries, text, Boolean(next));
  };
}

/**
 * Reads all keys below a prefix, and shows a page of those whose name contains a text for each call.
 * @param {import("../page.js").Page} page
 * @param {string} keyspace
 * @param {string} prefix In base64.
 * @param {string} at The revision. Empty for the latest.
 * @param {string} contains
 * @returns {Reader}
 */
function searchReader(page, keyspace, prefix, at, contains) {
  const range = { ...below(prefix), keys_only: true, limit: SEARCH.keys, revision: at || 0 };
  let [read, total] = [0, 0];
  return async (show) => {
    /** @type {Message[]} */
    const found = [];
    let hasMore = true;
    for (let step = 0; hasMore && found.length < PAGE_KEYS && step < SEARCH.steps && page.isOpen; step++) {
      const answer = await call("kv/range", range, keyspace);
      total ||= Number(answer.count ?? 0);
      range.revision ||= answer.header.revision;
      hasMore = Boolean(answer.more);
      for (const kv of answer.kvs ?? []) {
        if (found.length === PAGE_KEYS) {
          hasMore = true;
          break;
        }
        if (escaped(kv.key).includes(contains)) found.push(kv);
        range.key = after(kv.key);
        read++;
      }
      show(found, `Read ${count(read)} of ${plural(total, "key")}…`, false);
    }
    show(found, `Read ${count(read)} of ${plural(total, "key")} at revision ${range.revision}. `, hasMore);
  };
}

/** A link to the keys of a permission. A range that is no prefix opens at its first key. @param {Message} permission */
function permittedLink({ keyspace, perm: { key, range_end } }) {
  const start = key === "AA==" && range_end === "AA==" ? "" : key;
  const name = escaped(start);
  const text = element("span", { className: "text" }, `${label(name) || "(all keys)"} in ${keyspace}`);
  if (mayReadBelow(keyspace, start)) return link(text, "keys", { keyspace, prefix: name });
  return link(text, "key", { keyspace, key: name });
}

/** @param {import("../page.js").Page} page */
export function keys(page) {
  const keyspace = page.parameter("keyspace", defaultKeyspace());
  const [prefix, contains, at] = ["prefix", "contains", "revision"].map((name) => page.parameter(name));
  const inputs = {
    keyspace: keyspaceChoice(page, keyspace, () => search()),
    prefix: element("input", { name: "prefix", value: prefix, spellcheck: false }),
    contains: element("input", { name: "contains", value: contains, spellcheck: false }),
    revision: element("input", { value: at, inputMode: "numeric", pattern: "[0-9]*", size: 10, placeholder: "now" }),
  };
  const search = () => {
    const given = Object.entries(inputs).map(([name, input]) => [name, input.value]);
    go("keys", Object.fromEntries(given.filter(([, value]) => value)));
  };
  const scope = { ...(keyspace && { keyspace }), ...(at && { revision: at }) };
  /** The folders of the prefix, each with its `/`. */
  const folders = prefix.match(/[^/]*\//g) ?? [];
  const path = [keyspace || UNNAMED, ...folders.map(label)].map((text, depth) =>
    link(text, "keys", { ...scope, prefix: folders.slice(0, depth).join("") }),
  );
  const folderBytes = atob(fromEscaped(prefix)).lastIndexOf("/") + 1;
  /** @param {Message} entry */
  const entryLink = ({ key, is_folder }) => {
    // The key that equals its folder has no name of its own.
    const name = escaped(btoa(atob(key).slice(folderBytes)) || key);
    const text = element("span", { className: is_folder ? "text folder" : "text" }, label(name));
    return link(text, is_folder ? "keys" : "key", { ...scope, [is_folder ? "prefix" : "key"]: escaped(key) });
  };
  /** @type {Table<Message>} */
  const table = new Table(
    [
      { title: "Name", cell: entryLink },
      numbers("Version", (it) => it.version ?? null, count),
      numbers("Written at revision", (it) => it.mod_revision ?? null, count),
      { title: "Lease", cell: (it) => it.lease && "yes" },
    ],
    "No key matches.",
  );
  const progress = element("div", { role: "status" });
  const name = element("input", { name: "key", value: prefix, required: true, spellcheck: false });
  const open = mayWriteSome(keyspace) ? "Open or create" : "Open";
  page.show(
    "Keys",
    form(
      "Search",
      search,
      field("Keyspace", inputs.keyspace),
      field("Begins with", inputs.prefix),
      field("Contains", inputs.contains),
      field("As of revision", inputs.revision),
    ),
    element("p", { className: "path text" }, path),
    table.element,
    progress,
    form(open, () => go("key", { ...scope, key: name.value }), field("Key", name)),
  );
  const bytes = fromEscaped(prefix);
  if (mayReadSome() && !mayReadBelow(keyspace, bytes)) {
    const links = permissions("READ").map((it) => element("p", {}, permittedLink(it)));
    return fill(progress, hint("A list needs permission to read all keys below its prefix. You may read:"), links);
  }
  const read = contains ? searchReader(page, keyspace, bytes, at, contains) : folderReader(keyspace, bytes, at);
  /** @returns {Promise<void>} */
  const load = () =>
    page.attempt(() =>
      read((entries, text, hasMore) => {
        table.show(entries);
        fill(progress, hint(text, hasMore && button("Next", load)));
      }),
    );
  load();
}
