// One key: its value, its old versions, and changes to it. Every change is previewed, and is a compare-and-swap.

import { call, defaultKeyspace, Refusal } from "../api.js";
import { decode, escaped, fromEscaped, fromPlain, label, plain } from "../bytes.js";
import { mayWrite } from "../caller.js";
import { difference } from "../diff.js";
import { address, button, element, facts, field, fill, heading, hint, keyspaceLink, link, notice } from "../dom.js";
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
  /** The newest version that is known. A change is compared with it. @type {Message | undefined} */
  current;
  /** The version as of `revision`. @type {Message | undefined} */
  past;
  /** The revision at which `current` was read. */
  readAt = "";

  /** @param {import("../page.js").Page} page */
  constructor(page) {
    this.page = page;
    this.keyspace = page.parameter("keyspace", defaultKeyspace());
    this.key = fromEscaped(page.parameter("key"));
    this.mayWrite = mayWrite(this.keyspace, this.key);
    /** The revision as of which the value is shown. Empty for the latest. */
    this.revision = page.parameter("revision").replace(/^0+/, "");
  }

  /** @param {string} revision @returns {Promise<Message | undefined>} */
  async read(revision) {
    return (await call("kv/range", { key: this.key, revision }, this.keyspace)).kvs?.[0];
  }

  async load() {
    const { kvs, header } = await call("kv/range", { key: this.key }, this.keyspace);
    [this.current, this.readAt] = [kvs?.[0], header.revision];
    if (this.revision) this.past = await this.read(this.revision);
    this.showValue();
    const newest = this.current ?? this.past;
    fill(
      this.versions,
      !newest && this.mayWrite && hint("To restore a deleted key, look for it under Keys, as of an earlier revision."),
    );
    if (newest) await this.showVersions(newest);
  }

  showValue() {
    const kv = this.revision ? this.past : this.current;
    const value = valueIn(kv);
    const entries = facts([
      ["Keyspace", this.keyspace ? keyspaceLink(this.keyspace) : UNNAMED],
      ["As of revision", this.revision || this.readAt],
      ["Version", count(kv?.version)],
      ["Written at revision", kv?.mod_revision ?? "–"],
      ["Size", size(decode(kv?.value).length)],
      ["Lease", kv?.lease ? BigInt.asUintN(64, BigInt(kv.lease)).toString(16) : "–"],
    ]);
    const shown = kv
      ? element("pre", { className: "card", tabIndex: 0 }, plain(kv.value) ?? escaped(kv.value))
      : hint(this.revision ? "This key did not exist then." : "This key does not exist.");
    if (kv?.mod_revision !== this.current?.mod_revision) {
      const latest = link("Show the latest", "key", this.#address());
      const change = `This is the key as of revision ${this.revision}. It ${this.current ? "has changed" : "was deleted"} since. `;
      const restore = kv && this.mayWrite && this.#actions(button("Restore", () => this.preview(value), "primary"));
      return fill(this.editor, notice("warn", change, latest), entries, shown, restore);
    }
    const edit = button(kv ? "Edit" : "Create", () => this.edit(value ?? ""), "primary");
    const actions = this.#actions(edit, kv && button("Delete", () => this.preview(null)));
    fill(this.editor, entries, shown, this.mayWrite ? actions : hint("You may only read this key."));
  }

  /** The parameters of this page for the latest value. */
  #address() {
    return { ...(this.keyspace && { keyspace: this.keyspace }), key: escaped(this.key) };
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
    this.revision = "";
    if (this.page.isOpen) history.replaceState(null, "", address("key", this.#address()));
    if (!succeeded) return this.#showConflict(value);
    // The write has happened, also if this read fails.
    await this.load().finally(() => this.#showSuccess(before, value, lease, header.revision));
  }

  /** @param {Value} value */
  async #showConflict(value) {
    await this.load();
    if (valueIn(this.current) === value) {
      // An earlier attempt may have lost its answer.
      const state =
        value === null ? "is already deleted" : `already has this value, since revision ${this.current?.mod_revision}`;
      return fill(this.outcome, notice("warn", `The key ${state}.`));
    }
    const text =
      "The key has changed since it was read, so nothing was written. The preview now starts from its new value.";
    fill(this.outcome, notice("warn", text));
    this.preview(value);
  }

  /** @param {Message | undefined} before @param {Value} value @param {string | undefined} lease @param {string} revision */
  #showSuccess(before, value, lease, revision) {
    const undo = button("Undo", () => {
      // The compare must be against this write, so that an undo never overwrites a later change.
      this.current = value === null ? undefined : { mod_revision: revision, value, lease };
      return this.page.attempt(() => this.write(valueIn(before), before?.lease));
    });
    fill(this.outcome, notice("good", `${value === null ? "Deleted" : "Saved"} at revision ${revision}. `, undo));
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
  // The second click of a double click would hit the button that has taken the place of the first.
  /** @param {MouseEvent} event */
  const ignoreRepeat = (event) => event.detail > 1 && event.stopPropagation();
  page.main.addEventListener("click", ignoreRepeat, { capture: true });
  page.attempt(() => shown.load());
}
