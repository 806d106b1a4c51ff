// One key: its value, its old versions, and changes to it. Every change is previewed, and is a compare-and-swap.

import { call, defaultKeyspace, Refusal } from "../api.js";
import { decode, escaped, fromEscaped, fromPlain, label, plain } from "../bytes.js";
import { mayWrite } from "../caller.js";
import { difference } from "../diff.js";
import { button, element, facts, field, fill, heading, hint, keyspaceLink, notice } from "../dom.js";
import { count, size } from "../format.js";
import { UNNAMED } from "./keys.js";

/** @import { Message } from "../api.js" */
/** @import { Content } from "../dom.js" */
/** @typedef {string | null} Value In base64; null for no key. */

const VERSIONS_AT_ONCE = 10;
/** The gRPC code for a revision that is compacted. */
const OUT_OF_RANGE = 11;

/** @param {Message} [kv] @returns {Value} */
function valueIn(kv) {
  return kv ? (kv.value ?? "") : null;
}

class KeyPage {
  outcome = element("div", { role: "status" });
  editor = element("div", { id: "editor" });
  versions = element("div", { id: "history" });
  /** The version that the editor shows. @type {Message | undefined} */
  current;

  /** @param {import("../page.js").Page} page */
  constructor(page) {
    this.page = page;
    this.keyspace = page.parameter("keyspace", defaultKeyspace());
    this.key = fromEscaped(page.parameter("key"));
    this.mayWrite = mayWrite(this.keyspace, this.key);
  }

  /** @param {string} revision @returns {Promise<Message | undefined>} */
  async read(revision) {
    return (await call("kv/range", { key: this.key, revision }, this.keyspace)).kvs?.[0];
  }

  async load() {
    this.current = await this.read("0");
    this.showValue();
    const from = this.page.parameter("revision");
    const newest = this.current ?? (from ? await this.read(from) : undefined);
    fill(
      this.versions,
      !newest && this.mayWrite && hint("To restore a deleted key, look for it under Keys, as of an earlier revision."),
    );
    if (newest) await this.showVersions(newest);
  }

  showValue() {
    const [kv, value] = [this.current, valueIn(this.current)];
    const entries = facts([
      ["Keyspace", this.keyspace ? keyspaceLink(this.keyspace) : UNNAMED],
      ["Version", count(kv?.version)],
      ["Written at revision", kv?.mod_revision ?? "–"],
      ["Size", size(decode(kv?.value).length)],
      ["Lease", kv?.lease ? BigInt.asUintN(64, BigInt(kv.lease)).toString(16) : "–"],
    ]);
    const shown = kv
      ? element("pre", { className: "card", tabIndex: 0 }, plain(kv.value) ?? escaped(kv.value))
      : hint("This key does not exist.");
    const edit = button(kv ? "Edit" : "Create", () => this.edit(value ?? ""), "primary");
    const actions = this.#actions(edit, kv && button("Delete", () => this.preview(null)));
    fill(this.editor, entries, shown, this.mayWrite ? actions : hint("You may only read this key."));
  }

  /** @param {Content[]} buttons */
  #actions(...buttons) {
    return element("div", { className: "row" }, ...buttons);
  }

  /** @param {string} draft In base64. */
  edit(draft) {
    const text = plain(draft);
    const input = element("textarea", { value: text ?? escaped(draft), rows: 12, spellcheck: false });
    const title = text === null ? "Value: \\xNN is a byte, and \\\\ is a backslash" : "Value";
    const preview = () => this.preview(text === null ? fromEscaped(input.value) : fromPlain(input.value));
    fill(this.editor, field(title, input), this.#actions(button("Preview", preview, "primary"), this.#cancel()));
    input.focus();
  }

  #cancel() {
    return button("Cancel", () => {
      this.showValue();
      this.editor.querySelector("button")?.focus();
    });
  }

  /** @param {Value} value */
  preview(value) {
    const confirm = button(
      value === null ? "Delete the key" : "Save",
      () => this.page.attempt(() => this.write(value)),
      "primary",
    );
    const back = value !== null && button("Edit", () => this.edit(value));
    const changes = element("div", { className: "card" }, difference(valueIn(this.current), value));
    fill(this.editor, heading("Preview"), changes, this.#actions(confirm, back, this.#cancel()));
    confirm.focus();
  }

  /** @param {Value} value @param {string} [lease] */
  async write(value, lease = this.current?.lease) {
    const [key, before] = [this.key, this.current];
    const request = {
      compare: [{ key, target: "MOD", result: "EQUAL", mod_revision: before?.mod_revision ?? "0" }],
      success: [value === null ? { request_delete_range: { key } } : { request_put: { key, value, lease } }],
    };
    const { succeeded, header } = await call("kv/txn", request, this.keyspace);
    await this.load();
    if (!succeeded) {
      fill(
        this.outcome,
        notice(
          "warn",
          "The key has changed since it was read, so nothing was written. The preview now starts from its new value.",
        ),
      );
      return this.preview(value);
    }
    const undo = button("Undo", () => {
      // The compare must be against this write, so that an undo never overwrites a later change.
      this.current = value === null ? undefined : { mod_revision: header.revision, value, lease };
      return this.page.attempt(() => this.write(valueIn(before), before?.lease));
    });
    fill(
      this.outcome,
      notice("good", `${value === null ? "Deleted" : "Saved"} at revision ${header.revision}. `, undo),
    );
    undo.focus();
  }

  /** Adds some versions to the list, from this one back. @param {Message} newest */
  async showVersions(newest) {
    /** @type {Message | undefined} */
    let kv = newest;
    for (let shown = 0; kv && shown < VERSIONS_AT_ONCE; shown++) {
      /** @type {Message | undefined} */
      let older;
      try {
        older = kv.version === "1" ? undefined : await this.read(String(BigInt(kv.mod_revision) - 1n));
      } catch (error) {
        if (!(error instanceof Refusal && error.code === OUT_OF_RANGE)) throw error;
        return this.versions.append(this.#version(kv, kv), hint("Older versions were compacted."));
      }
      this.versions.append(this.#version(kv, older));
      kv = older;
    }
    const next = kv;
    if (!next) return;
    const more = button("Older versions", () =>
      this.page.attempt(() => this.showVersions(next).then(() => more.remove())),
    );
    this.versions.append(more);
  }

  /** @param {Message} kv @param {Message} [older] */
  #version(kv, older) {
    const isCurrent = kv.mod_revision === this.current?.mod_revision;
    const restore = this.mayWrite && button(`Restore version ${kv.version}`, () => this.preview(valueIn(kv)));
    const action = isCurrent ? "current" : restore;
    const title = element("strong", {}, `Version ${kv.version}, revision ${kv.mod_revision}`);
    return element(
      "div",
      { className: "card version" },
      this.#actions(title, action),
      difference(valueIn(older), valueIn(kv)),
    );
  }
}

/** @param {import("../page.js").Page} page */
export function key(page) {
  const shown = new KeyPage(page);
  const name = escaped(shown.key);
  const whole = element("details", {}, element("summary", {}, "The whole key"), element("pre", { tabIndex: 0 }, name));
  page.show(
    label(name),
    label(name).includes("…") && whole,
    shown.outcome,
    shown.editor,
    heading("History"),
    shown.versions,
  );
  page.attempt(() => shown.load());
}
