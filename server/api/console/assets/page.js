// The page that is shown: its content, its errors, the age of its data, and the work that ends when it is left.
//
// Old data is never green. While any repeated work has failed or is overdue, the page has the class `old`, which takes
// that colour from all its content.

import { Refusal } from "./api.js";
import { element, fill, notice, update } from "./dom.js";
import { duration } from "./format.js";

/** How long after its pause repeated work may take, before its data counts as old. */
const OVERDUE_MS = 3000;
const AGE_CHECK_MS = 500;

/** @param {unknown} error */
function sentence(error) {
  const text = error instanceof Error ? error.message : String(error);
  return `${text[0].toUpperCase()}${text.slice(1)}.`;
}

/** The age of the data that one piece of repeated work has drawn. */
export class Source {
  /** 0 until there is data. This clock also counts the time in which the machine sleeps. */
  loadedAt = 0;
  pauseMs = 0;
  hasFailed = false;

  renew() {
    this.loadedAt = Date.now();
    this.hasFailed = false;
  }

  get isOld() {
    return this.loadedAt > 0 && (this.hasFailed || Date.now() > this.loadedAt + this.pauseMs + OVERDUE_MS);
  }
}

export class Page {
  isOpen = true;
  /** What to release when the page is left. @type {(() => void)[]} */
  closers = [];
  /** The error of each piece of work, until it succeeds. @type {Map<unknown, string>} */
  #errors = new Map();
  /** @type {Set<(value?: unknown) => void>} */
  #pauses = new Set();
  /** @type {Source[]} */
  #sources = [];
  /** Which sources were old at the last check. */
  #oldSources = "";
  /** What to draw again when data becomes old, or current again. @type {(() => void)[]} */
  ageViews = [];
  #title = element("h1", {});
  #age = element("p", { id: "age" });
  #alerts = element("div", { role: "alert" });

  /** @param {HTMLElement} main @param {URLSearchParams} parameters @param {() => void} askToSignIn */
  constructor(main, parameters, askToSignIn) {
    this.main = main;
    this.parameters = parameters;
    this.askToSignIn = askToSignIn;
    const timer = setInterval(() => this.showAge(), AGE_CHECK_MS);
    this.closers.push(() => clearInterval(timer));
  }

  /** @param {string} name @param {string} [otherwise] */
  parameter(name, otherwise = "") {
    return this.parameters.get(name) ?? otherwise;
  }

  /** @param {string} title @param {import("./dom.js").Content[]} content */
  show(title, ...content) {
    this.rename(title);
    fill(this.main, this.#title, this.#age, this.#alerts, ...content);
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
   * @param {(source: Source) => Promise<unknown>} work Work that lasts, such as a stream, renews its source itself.
   */
  repeat(pauseMs, work) {
    const source = new Source();
    this.#sources.push(source);
    this.#loop(source, typeof pauseMs === "number" ? () => pauseMs : pauseMs, work);
    return source;
  }

  /** @param {Source} source @param {() => number} pauseMs @param {(source: Source) => Promise<unknown>} work */
  async #loop(source, pauseMs, work) {
    const load = async () => {
      const before = source.loadedAt;
      try {
        await work(source);
        // The end of a stream is no news.
        if (source.loadedAt === before) source.renew();
      } catch (error) {
        source.hasFailed = true;
        throw error;
      } finally {
        source.pauseMs = pauseMs();
        this.showAge();
      }
    };
    await this.attempt(load, work);
    while (await this.#pause(source.pauseMs)) {
      // A redraw would swallow a click.
      if (!document.hidden && !this.main.matches(":active")) await this.attempt(load, work);
    }
  }

  showAge() {
    const loaded = this.#sources.filter((it) => it.loadedAt);
    if (!this.isOpen || !loaded.length) return;
    const old = loaded.filter((it) => it.isOld);
    /** @param {number} at */
    const ago = (at) =>
      Date.now() - at < 1000 ? "just now" : `${duration(1000 * Math.floor((Date.now() - at) / 1000))} ago`;
    const text = old.length
      ? `Out of date: this data was read ${ago(Math.min(...old.map((it) => it.loadedAt)))}.`
      : `Updated ${ago(Math.max(...loaded.map((it) => it.loadedAt)))}.`;
    update(this.#age, text);
    this.main.classList.toggle("old", old.length > 0);
    const oldSources = old.map((it) => this.#sources.indexOf(it)).join();
    if (oldSources === this.#oldSources) return;
    this.#oldSources = oldSources;
    for (const view of this.ageViews) view();
  }

  /** Runs all repeated work now. */
  endPauses() {
    this.showAge();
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
