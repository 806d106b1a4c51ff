// Browses and searches the keys of a keyspace. The address has the whole question, so it can be shared.

import { call, report } from "../api.js";
import { after, below, escaped, fromEscaped } from "../bytes.js";
import { button, element, field, fill, form, go, hint, link, numbers, Table } from "../dom.js";
import { count, plural } from "../format.js";

/** @import { Message } from "../api.js" */

const PAGE_KEYS = 50;
/** A search reads keys in steps of this many, and asks whether to go on after so many steps. */
const SEARCH = { keys: 5000, steps: 40 };

/** @param {import("../page.js").Page} page */
export function keys(page) {
  const keyspace = page.parameter("keyspace", "default");
  const [prefix, contains, at] = ["prefix", "contains", "revision"].map((name) => page.parameter(name));
  const inputs = {
    keyspace: element("select", { onchange: () => search() }, element("option", {}, keyspace)),
    prefix: element("input", { name: "prefix", value: prefix, spellcheck: false }),
    contains: element("input", { name: "contains", value: contains, spellcheck: false }),
    revision: element("input", { value: at, inputMode: "numeric", pattern: "[0-9]*", size: 10, placeholder: "now" }),
  };
  const search = () => {
    const given = Object.entries(inputs).map(([name, input]) => [name, input.value]);
    go("keys", Object.fromEntries(given.filter(([, value]) => value)));
  };
  /** @param {string} key */
  const open = (key) => ({ keyspace, key, ...(at && { revision: at }) });
  /** @type {Table<Message>} */
  const table = new Table(
    [
      {
        title: "Key",
        cell: (it) => link(element("span", { className: "text" }, escaped(it.key)), "key", open(escaped(it.key))),
      },
      numbers("Version", (it) => it.version, count),
      numbers("Written at revision", (it) => it.mod_revision, count),
      { title: "Lease", cell: (it) => it.lease && "yes" },
    ],
    "No key matches.",
  );
  const progress = element("div", { role: "status" });
  const name = element("input", { name: "key", value: prefix, required: true, spellcheck: false });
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
    table.element,
    progress,
    form("Open or create", () => go("key", open(name.value)), field("Key", name)),
  );

  /** @type {Message} */
  const range = {
    ...below(fromEscaped(prefix)),
    keys_only: true,
    limit: contains ? SEARCH.keys : PAGE_KEYS,
    revision: at || 0,
  };
  let [read, total] = [0, 0];
  const load = async () => {
    /** @type {Message[]} */
    const found = [];
    let hasMore = true;
    for (let step = 0; hasMore && found.length < PAGE_KEYS && step < SEARCH.steps && page.isOpen; step++) {
      const answer = await call("kv/range", range, keyspace);
      /** @type {Message[]} */
      const kvs = answer.kvs ?? [];
      total ||= Number(answer.count ?? 0);
      range.revision ||= answer.header.revision;
      hasMore = Boolean(answer.more);
      for (const kv of kvs) {
        if (found.length === PAGE_KEYS) {
          hasMore = true;
          break;
        }
        if (!contains || escaped(kv.key).includes(contains)) found.push(kv);
        range.key = after(kv.key);
        read++;
      }
      table.show(found);
      fill(progress, hint(`Read ${count(read)} of ${plural(total, "key")}…`));
    }
    const next = hasMore && button("Next", () => page.attempt(load));
    fill(progress, hint(`Read ${count(read)} of ${plural(total, "key")} at revision ${range.revision}. `, next));
  };
  page.attempt(load);
  page.attempt(async () => {
    /** @type {Message[]} */
    const all = (await report("activity")).keyspaces ?? [];
    fill(
      inputs.keyspace,
      all.map(({ name }) => element("option", { selected: name === keyspace }, name)),
    );
  }, "keyspaces");
}
