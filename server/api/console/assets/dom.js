// Builds elements. Strings only ever become text nodes, so keys, values and names cannot become markup.

/** @typedef {Node | string | number | false | null | undefined} Part */
/** @typedef {Part | Part[] | Part[][]} Content */
/** @typedef {"good" | "warn" | "bad" | ""} Tone */

/** @param {Content[]} content @returns {(Node | string)[]} */
function parts(content) {
  const all = /** @type {unknown[]} */ (content).flat(2);
  const present = all.filter((part) => part !== false && part !== null && part !== undefined);
  return present.map((part) => (part instanceof Node ? part : String(part)));
}

/**
 * @template {keyof HTMLElementTagNameMap} Tag
 * @param {Tag} tag
 * @param {Partial<HTMLElementTagNameMap[Tag]>} properties
 * @param {Content[]} content
 * @returns {HTMLElementTagNameMap[Tag]}
 */
export function element(tag, properties, ...content) {
  const made = Object.assign(document.createElement(tag), properties);
  made.append(...parts(content));
  return made;
}

const FOCUSABLE = "a, button, input, select, textarea, [tabindex]";

/**
 * Replaces the content of an element. Focus and scrolling stay where they were, so that live data does not disturb.
 * @param {Element} parent
 * @param {Content[]} content
 */
export function fill(parent, ...content) {
  keepPlace(parent, () => parent.replaceChildren(...parts(content)));
}

/**
 * Like `fill`, but keeps the nodes that have not changed, so that the browser lays out and paints little. The new nodes
 * may never be shown, so the caller must not hold on to them. Buttons that look the same must do the same.
 * @param {Element} parent
 * @param {Content[]} content
 */
export function update(parent, ...content) {
  keepPlace(parent, () => updateChildren(parent, element("div", {}, ...content)));
}

/** @param {Node} shown @param {Node} fresh */
function updateChildren(shown, fresh) {
  let [old, next] = [shown.firstChild, fresh.firstChild];
  while (old || next) {
    const following = [old?.nextSibling ?? null, next?.nextSibling ?? null];
    if (old && next) updateNode(old, next);
    else if (next) shown.appendChild(next);
    else old?.remove();
    [old, next] = following;
  }
}

/** @param {ChildNode} shown @param {ChildNode} fresh */
function updateNode(shown, fresh) {
  if (shown.isEqualNode(fresh)) return;
  // A button is replaced whole, because its action belongs to its text.
  if (shown instanceof HTMLButtonElement || !shown.cloneNode().isEqualNode(fresh.cloneNode())) shown.replaceWith(fresh);
  else updateChildren(shown, fresh);
}

/** @param {Element} parent @param {() => void} change */
function keepPlace(parent, change) {
  const focusable = () => [...parent.querySelectorAll(FOCUSABLE)];
  const scrollers = () => [...parent.querySelectorAll(".scroll")];
  /** @param {Element} it */
  const identity = (it) => it.getAttribute("href") ?? it.ariaLabel ?? it.textContent;
  const focused =
    parent !== document.activeElement && parent.contains(document.activeElement) && document.activeElement;
  const scrolled = scrollers().map((it) => it.scrollLeft);
  change();
  for (const [at, scroller] of scrollers().entries()) if (scrolled[at]) scroller.scrollLeft = scrolled[at];
  const successor = focused && focusable().find((it) => identity(it) === identity(focused));
  if (successor instanceof HTMLElement) successor.focus({ preventScroll: true });
}

/** @param {string} page @param {Record<string, string>} [parameters] */
export function address(page, parameters = {}) {
  const query = String(new URLSearchParams(parameters));
  return `#/${page}${query && "?"}${query}`;
}

/** Opens a page, also the one that is open. @param {string} page @param {Record<string, string>} parameters */
export function go(page, parameters) {
  if (location.hash === address(page, parameters)) dispatchEvent(new HashChangeEvent("hashchange"));
  else location.hash = address(page, parameters);
}

/** @param {Content} content @param {string} page @param {Record<string, string>} [parameters] */
export function link(content, page, parameters) {
  return element("a", { href: address(page, parameters) }, content);
}

/** @param {string} name */
export function keyspaceLink(name) {
  return element("span", { className: "whole" }, name === "system" ? name : link(name, "keyspace", { name }));
}

/** Ignores a call while the promise of the last one is pending, so that a double click acts once. @param {() => unknown} action */
function oneAtATime(action) {
  let isRunning = false;
  return async () => {
    if (isRunning) return;
    isRunning = true;
    try {
      await action();
    } finally {
      isRunning = false;
    }
  };
}

/** @param {string} text @param {() => unknown} onclick @param {string} [className] */
export function button(text, onclick, className = "") {
  return element("button", { type: "button", onclick: oneAtATime(onclick), className }, text);
}

/** @param {string} label @param {HTMLElement} control */
export function field(label, control) {
  return element("label", {}, label, control);
}

/** @param {string} action @param {() => unknown} submit @param {Content[]} fields */
export function form(action, submit, ...fields) {
  const made = element("form", { className: "row" }, ...fields, element("button", { className: "primary" }, action));
  const submitOnce = oneAtATime(submit);
  made.addEventListener("submit", (event) => {
    event.preventDefault();
    submitOnce();
  });
  return made;
}

/** @param {Tone} tone @param {string} text */
export function badge(tone, text) {
  return element("span", { className: `badge ${tone}` }, text);
}

/** @param {Tone} tone @param {Content[]} content */
export function notice(tone, ...content) {
  return element("p", { className: `notice ${tone}` }, ...content);
}

/** @param {Content[]} content */
export function hint(...content) {
  return element("p", { className: "muted" }, ...content);
}

/** @param {string} text */
export function heading(text) {
  return element("h2", {}, text);
}

/** @param {number} share @param {string} text */
export function gauge(share, text) {
  return element("span", { className: "whole" }, element("meter", { value: share || 0, ariaHidden: "true" }), text);
}

/** @param {[string, Content][]} entries */
export function facts(entries) {
  const cards = entries.map(([name, value]) =>
    element("div", { className: "card" }, element("dt", {}, name), element("dd", {}, value)),
  );
  return element("dl", { className: "facts" }, cards);
}

/**
 * @template Row
 * @typedef {object} Column
 * @property {string} title
 * @property {(row: Row) => Content} cell
 * @property {(row: Row) => number} [value] Makes it a column of numbers, by which the table can be sorted.
 */

/** Rows that a table shows at first. More would make live tables slow. */
const ROWS_SHOWN = 50;

/**
 * A table that keeps its order when its rows are replaced.
 * @template Row
 */
export class Table {
  element = element("div", {});
  /** @type {Row[]} */
  #rows = [];
  #shown = ROWS_SHOWN;

  /** @param {Column<Row>[]} columns @param {string} empty The text for no rows. @param {string} [sortedBy] A title. */
  constructor(columns, empty, sortedBy) {
    this.columns = columns;
    this.empty = empty;
    this.sortedBy = sortedBy;
  }

  /** @param {Row[]} rows */
  show(rows = this.#rows) {
    this.#rows = rows;
    const value = this.columns.find((column) => column.title === this.sortedBy)?.value;
    const sorted = value ? rows.toSorted((one, other) => value(other) - value(one)) : rows;
    const head = element(
      "tr",
      {},
      this.columns.map((column) => this.#title(column)),
    );
    const body = sorted.slice(0, this.#shown).map((row) => this.#row(row));
    const table = element("table", {}, element("thead", {}, head), element("tbody", {}, body));
    const more = button("Show more", () => {
      this.#shown *= 4;
      this.show();
    });
    update(
      this.element,
      rows.length ? element("div", { className: "card scroll" }, table) : hint(this.empty),
      rows.length > body.length && hint(`${body.length} of ${rows.length} rows `, more),
    );
    return this.element;
  }

  /** @param {Column<Row>} column */
  #title({ title, value }) {
    if (!value) return element("th", {}, title);
    const sort = button(title, () => {
      this.sortedBy = title;
      this.show();
    });
    return element("th", { className: "number", ariaSort: title === this.sortedBy ? "descending" : null }, sort);
  }

  /** @param {Row} row */
  #row(row) {
    const cells = this.columns.map(({ title, cell, value }) => {
      const made = element("td", { className: value ? "number" : "" }, cell(row));
      // A narrow screen shows the title in each cell.
      made.dataset.title = title;
      return made;
    });
    return element("tr", {}, cells);
  }
}

/** Stands for a figure that no node has reported. It must not look like 0. */
export function unknown() {
  return element("span", { className: "muted unknown" }, "unknown");
}

/**
 * A column of figures. As in a message, a missing figure is 0.
 * @template Row
 * @param {string} title
 * @param {(row: Row) => unknown} read Returns null if there is no such figure, such as the mean time of no requests.
 * @param {(value: number) => string} format
 * @param {(row: Row) => unknown} [isKnown] Whether the source of the figure has answered.
 * @returns {Column<Row>}
 */
export function numbers(title, read, format, isKnown = () => true) {
  /** @param {Row} row */
  const value = (row) => Number(read(row) ?? 0);
  /** @param {Row} row */
  const cell = (row) => {
    if (!isKnown(row)) return unknown();
    if (read(row) === null) return element("span", { className: "muted none" }, "–");
    return format(value(row));
  };
  return { title, value, cell };
}
