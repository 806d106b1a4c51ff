// Keys and values are bytes. The gateway has them in base64, and people read and type text.
//
// Escaped text shows any bytes and reads back exactly: `\xNN` is a byte, and `\\` is a backslash.

const STRICT = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
/** Control characters, and those that are invisible or reorder text. */
const HIDDEN = /[\p{Cc}\p{Cf}]/u;
/** The characters that a label keeps at each end of a long key. */
const LABEL_END = 60;

/** @param {string} [base64] */
export function decode(base64 = "") {
  return Uint8Array.from(atob(base64), (character) => character.charCodeAt(0));
}

/** @param {Uint8Array} bytes */
export function encode(bytes) {
  return btoa(Array.from(bytes, (byte) => String.fromCharCode(byte)).join(""));
}

/** @param {Uint8Array} bytes @returns {string | null} */
function utf8(bytes) {
  try {
    return STRICT.decode(bytes);
  } catch {
    return null;
  }
}

/** @param {Uint8Array} bytes */
function hex(bytes) {
  return Array.from(bytes, (byte) => `\\x${byte.toString(16).padStart(2, "0")}`).join("");
}

/** The text of a value, if a text field would give it back unchanged. @param {string} [base64] */
export function plain(base64) {
  const text = utf8(decode(base64));
  return text === null || HIDDEN.test(text.replaceAll(/[\n\t]/g, "")) ? null : text;
}

/** @param {string} [base64] */
export function escaped(base64) {
  const text = utf8(decode(base64));
  if (text === null) {
    return atob(base64 ?? "").replaceAll(/[^ -[\]-~]/g, (it) =>
      it === "\\" ? "\\\\" : hex(Uint8Array.of(it.charCodeAt(0))),
    );
  }
  return text.replaceAll(/[\\\p{Cc}\p{Cf}]/gu, (it) => (it === "\\" ? "\\\\" : hex(new TextEncoder().encode(it))));
}

/** A key for a link or a title: short, and with visible spaces at its ends. @param {string} text Escaped. */
export function label(text) {
  const all = [...text];
  const short = all.length > 2 * LABEL_END ? [...all.slice(0, LABEL_END), "…", ...all.slice(-LABEL_END)] : all;
  return short.join("").replaceAll(/^\s+|\s+$/g, (it) => hex(new TextEncoder().encode(it)));
}

/** @param {string} text */
export function fromPlain(text) {
  return encode(new TextEncoder().encode(text));
}

/** @param {string} text */
export function fromEscaped(text) {
  /** @param {string} _ @param {string} [digits] */
  const byte = (_, digits) => (digits ? String.fromCharCode(Number.parseInt(digits, 16)) : "\\");
  return btoa(atob(fromPlain(text)).replaceAll(/\\\\|\\x([0-9a-fA-F]{2})/g, byte));
}

/** The range of all keys with a prefix. @param {string} prefix In base64. */
export function below(prefix) {
  const bytes = decode(prefix);
  const end = bytes.slice(0, bytes.findLastIndex((byte) => byte < 255) + 1);
  if (end.length) end[end.length - 1] += 1;
  return { key: prefix || "AA==", range_end: encode(end) || "AA==" };
}

/** The key that follows this one. @param {string} key In base64. */
export function after(key) {
  return btoa(`${atob(key)}\0`);
}
