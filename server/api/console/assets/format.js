// Numbers and times for people.

/** @typedef {number | string | undefined} Figure As in a message: missing for 0, and a string if it has 64 bits. */

const WHOLE = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const SHORT = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });

/** @param {Figure} figure */
export function count(figure = 0) {
  const value = Number(figure);
  return (Math.abs(value) < 100 ? SHORT : WHOLE).format(value);
}

/** @param {number} number @param {string} noun */
export function plural(number, noun) {
  return `${count(number)} ${noun}${number === 1 ? "" : "s"}`;
}

/** @param {Figure} figure */
export function size(figure = 0) {
  const power = Math.min(4, Math.floor(Math.log2(Math.max(1, Number(figure))) / 10));
  return `${count(Number(figure) / 1024 ** power)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

/** @param {Figure} figure Milliseconds. */
export function duration(figure = 0) {
  const ms = Number(figure);
  if (ms < 1000) return `${count(ms)} ms`;
  if (ms < 120_000) return `${count(ms / 1000)} s`;
  if (ms < 7_200_000) return `${Math.round(ms / 60_000)} min`;
  return ms < 172_800_000 ? `${Math.round(ms / 3_600_000)} h` : `${Math.round(ms / 86_400_000)} days`;
}

/** @param {Figure} figure Microseconds. */
export function micros(figure = 0) {
  return duration(Number(figure) / 1000);
}

/** @param {Figure} figure Millionths. */
export function percent(figure = 0) {
  return `${Number(figure) / 10_000}%`;
}

/** The local time, as `2026-01-31 12:00:00.000`. @param {Figure} figure Milliseconds since 1970. */
export function exactTime(figure = 0) {
  const offset = new Date(Number(figure)).getTimezoneOffset() * 60_000;
  return new Date(Number(figure) - offset).toISOString().slice(0, 23).replace("T", " ");
}

/** @param {Figure} figure Milliseconds since 1970. */
export function time(figure) {
  return exactTime(figure).slice(0, 19);
}
