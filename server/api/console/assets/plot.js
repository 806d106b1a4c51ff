// One chart over time. Only this module uses uPlot.

import { element, fill } from "./dom.js";
import { time } from "./format.js";

/** @typedef {{name: string, colour: string, values: (number | null)[]}} Line */
/** @typedef {{kind: keyof typeof MARK_COLOURS, fromMs: number, toMs: number, text: string}} Mark */

/** Defined by the script in `vendor/`. @type {any} */
const uPlot = Reflect.get(globalThis, "uPlot");

const [HEIGHT, AXIS_WIDTH] = [140, 62];
/** These colours suit the light and the dark theme. */
const GRID = "#8892a033";
export const MARK_COLOURS = {
  down: "#e5484d30",
  outage: "#e5a00040",
  incident: "#e5a000",
  election: "#8892a0",
  change: "#e66100",
};
const BINARY_STEPS = Array.from({ length: 50 }, (_, power) => 2 ** power);

/** @param {string} colour @param {string} [className] */
export function swatch(colour, className = "") {
  const made = element("span", { className: `swatch ${className}` });
  made.style.color = colour;
  return made;
}

/** The indexes of the values that have no neighbour. A line would not show them. @param {(number | null)[]} values */
function isolated(values) {
  const found = [...values.keys()].filter(
    (at) => values[at] !== null && (values[at - 1] ?? values[at + 1] ?? null) === null,
  );
  return found.length ? found : null;
}

export class Plot {
  #area = element("div", { className: "plot" });
  #figure = element("strong", {});
  #readout = element("div", { className: "card readout", hidden: true });
  #resizes = new ResizeObserver(() => this.#plot?.setSize(this.#size()));
  /** @type {any} */
  #plot;
  /** @type {Line[]} */
  #lines = [];
  /** @type {Mark[]} */
  #marks = [];

  /** @param {string} title @param {(value: number) => string} format @param {boolean} [isBytes] */
  constructor(title, format, isBytes) {
    this.format = format;
    this.isBytes = isBytes;
    const caption = element("figcaption", {}, title, this.#figure);
    this.element = element("figure", { className: "card chart" }, caption, this.#area, this.#readout);
    this.#resizes.observe(this.#area);
  }

  /** @param {number[]} times @param {Line[]} lines @param {Mark[]} marks @param {string} figure For the caption. */
  show(times, lines, marks, figure) {
    const hasSameLines = lines.map((it) => it.colour).join() === this.#lines.map((it) => it.colour).join();
    [this.#lines, this.#marks] = [lines, marks];
    if (this.#figure.textContent !== figure) this.#figure.textContent = figure;
    const data = [times, ...lines.map((line) => line.values)];
    if (this.#plot && hasSameLines) return this.#plot.setData(data);
    this.#plot?.destroy();
    this.#plot = new uPlot(this.#options(), data, this.#area);
  }

  close() {
    this.#resizes.disconnect();
    this.#plot?.destroy();
  }

  #size() {
    return { width: this.#area.clientWidth, height: HEIGHT };
  }

  #options() {
    const axis = {
      stroke: () => getComputedStyle(this.#area).color,
      font: "11px system-ui, sans-serif",
      grid: { stroke: GRID, width: 1 },
      ticks: { show: false },
      gap: 6,
    };
    /** A label at the right edge would be cut. @param {any} plot @param {number[]} splits */
    const times = (plot, splits) =>
      splits.map((at) => (plot.valToPos(at, "x") < plot.width - AXIS_WIDTH - 28 ? time(at).slice(11) : ""));
    /** @param {unknown} _ @param {number[]} splits */
    const values = (_, splits) => {
      const isEmpty = this.#lines.every((line) => line.values.every((value) => value === null));
      return splits.map((value) => (isEmpty ? "" : value ? this.format(value) : "0"));
    };
    /** @param {unknown} _ @param {unknown} __ @param {number | null} most */
    const fromZero = (_, __, most) => [0, Math.max(1, 1.15 * (most ?? 0))];
    const series = this.#lines.map(({ colour }, at) => ({
      stroke: colour,
      width: 1.5,
      points: { show: false, size: 4, fill: colour, filter: () => isolated(this.#lines[at].values) },
    }));
    return {
      ...this.#size(),
      ms: 1,
      padding: [6, 14, 0, 0],
      legend: { show: false },
      cursor: { y: false, drag: { x: false, y: false } },
      scales: { y: { range: fromZero } },
      series: [{}, ...series],
      axes: [
        { ...axis, size: 22, space: 70, values: times },
        { ...axis, size: AXIS_WIDTH, space: 28, values, ...(this.isBytes && { incrs: BINARY_STEPS }) },
      ],
      hooks: { drawAxes: [() => this.#drawMarks()], setCursor: [() => this.#showReadout()] },
    };
  }

  #drawMarks() {
    const { ctx, bbox } = this.#plot;
    const pixel = devicePixelRatio;
    /** @param {number} at */
    const x = (at) => Math.min(Math.max(this.#plot.valToPos(at, "x", true), bbox.left), bbox.left + bbox.width);
    ctx.save();
    for (const { kind, fromMs, toMs } of this.#marks) {
      const width = Math.max(x(toMs) - x(fromMs), 3 * pixel);
      ctx.fillStyle = MARK_COLOURS[kind];
      if (kind === "down" || kind === "outage") ctx.fillRect(x(toMs) - width, bbox.top, width, bbox.height);
      if (kind === "incident") ctx.fillRect(x(toMs) - width, bbox.top - 4 * pixel, width, 3 * pixel);
      if (kind === "change") {
        ctx.fillRect(Math.round(x(toMs)), bbox.top, pixel, bbox.height);
        ctx.fillRect(Math.round(x(toMs)) - 2 * pixel, bbox.top, 5 * pixel, 5 * pixel);
      }
      if (kind !== "election") continue;
      for (let y = 0; y < bbox.height; y += 6 * pixel)
        ctx.fillRect(Math.round(x(toMs)), bbox.top + y, pixel, 3 * pixel);
    }
    ctx.restore();
  }

  /** Shows the values and the marks under the pointer. */
  #showReadout() {
    const { cursor, data, width } = this.#plot;
    const at = data[0][cursor.idx];
    this.#readout.hidden = at === undefined;
    if (at === undefined) return;
    this.#readout.classList.toggle("left", cursor.left > (width - AXIS_WIDTH) / 2);
    const values = this.#lines.map(({ name, colour, values }) => {
      const value = values[cursor.idx];
      return element("div", {}, swatch(colour), `${name}: ${value === null ? "–" : this.format(value)}`);
    });
    const marks = this.#marks.filter(({ fromMs, toMs }) => fromMs <= at && at <= toMs);
    const texts = marks.map(({ kind, text }) => element("div", {}, swatch(MARK_COLOURS[kind], kind), text));
    fill(this.#readout, element("strong", {}, time(at).slice(11)), values, texts);
  }
}
