// The page that is shown: its content, its errors, and the work that ends when it is left.

import { Refusal } from "./api.js";
import { element, fill, notice } from "./dom.js";

/** @param {unknown} error */
function sentence(error) {
  const text = error instanceof Error ? error.message : String(error);
  return `${text[0].toUpperCase()}${text.slice(1)}.`;
}

export class Page {
  isOpen = true;
  /** What to release when the page is left. @type {(() => void)[]} */
  closers = [];
  /** The error of each piece of work, until it succeeds. @type {Map<unknown, string>} */
  #errors = new Map();
  /** @type {Set<(value?: unknown) => void>} */
  #pauses = new Set();
  #title = element("h1", {});
  #alerts = element("div", { role: "alert" });

  /** @param {HTMLElement} main @param {URLSearchParams} parameters @param {() => void} askToSignIn */
  constructor(main, parameters, askToSignIn) {
    this.main = main;
    this.parameters = parameters;
    this.askToSignIn = askToSignIn;
  }

  /** @param {string} name @param {string} [otherwise] */
  parameter(name, otherwise = "") {
    return this.parameters.get(name) ?? otherwise;
  }

  /** @param {string} title @param {import("./dom.js").Content[]} content */
  show(title, ...content) {
    this.rename(title);
    fill(this.main, this.#title, this.#alerts, ...content);
  }

  /** @param {string} title */
  rename(title) {
    if (!this.isOpen || title === this.#title.textContent) return;
    document.title = `${title} · Holdfast`;
    this.#title.textContent = title;
  }

  close() {
    this.isOpen = false;
    for (const close of this.closers) close();
  }

  /**
   * Runs some work, and shows its error.
   * @param {() => Promise<unknown>} work
   * @param {unknown} [source] The error stays until work of the same source succeeds.
   */
  async attempt(work, source = "action") {
    try {
      await work();
      this.#errors.delete(source);
    } catch (error) {
      if (error instanceof Refusal && error.needsSignIn && this.isOpen) return this.askToSignIn();
      this.#errors.set(source, sentence(error));
    }
    const texts = [...new Set(this.#errors.values())];
    if (texts.join("") !== this.#alerts.textContent)
      fill(
        this.#alerts,
        texts.map((text) => notice("bad", text)),
      );
  }

  /**
   * Runs the work of one section, and shows its error there, because the rest of the page works without it.
   * @param {HTMLElement} place Emptied first.
   * @param {() => Promise<unknown>} work
   */
  async attemptIn(place, work) {
    fill(place);
    try {
      await work();
    } catch (error) {
      if (error instanceof Refusal && error.needsSignIn && this.isOpen) return this.askToSignIn();
      fill(place, element("div", { role: "alert" }, notice("warn", sentence(error))));
    }
  }

  /**
   * Runs some work now and after each pause, while the page is open and visible.
   * @param {number | (() => number)} pauseMs
   * @param {() => Promise<unknown>} work
   */
  async repeat(pauseMs, work) {
    await this.attempt(work, work);
    while (await this.#pause(typeof pauseMs === "number" ? pauseMs : pauseMs())) {
      // A redraw would swallow a click, or end a selection.
      const isInUse = this.main.matches(":active") || getSelection()?.type === "Range";
      if (!document.hidden && !isInUse) await this.attempt(work, work);
    }
  }

  /** Runs all repeated work now. */
  endPauses() {
    for (const end of this.#pauses) end();
  }

  /** @param {number} ms */
  async #pause(ms) {
    const { promise, resolve } = Promise.withResolvers();
    this.#pauses.add(resolve);
    setTimeout(resolve, ms);
    await promise;
    this.#pauses.delete(resolve);
    return this.isOpen;
  }
}
