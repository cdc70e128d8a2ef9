// Numbers and bytes as text. Bytes are strings with one character for each byte, as atob returns them.

const compact = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });
const precise = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });

/** A character of valid UTF-8 above ASCII, or any single byte. */
const CHARACTER = /[\xc2-\xdf][\x80-\xbf]|[\xe0-\xef][\x80-\xbf]{2}|[\xf0-\xf4][\x80-\xbf]{3}|[^ -[\]-~]/g;
/** Characters that are invisible, change the direction of the text, or stand for invalid bytes. */
const HIDDEN = /[\p{Cc}\p{Cf}\p{Zl}\p{Zp}\ufffd]/u;
const decoder = new TextDecoder("utf-8", { ignoreBOM: true });

/** @param {number | string} [number] The gateway quotes large numbers, and omits zeros. */
export const count = (number = 0) => Number(number).toLocaleString("en");

/** @param {number} number */
export const short = (number) => compact.format(number);

/** @param {{name: string}} a @param {{name: string}} b */
export const byName = (a, b) => a.name.localeCompare(b.name, "en", { numeric: true });

/** @param {number} share */
export const percent = (share) => `${Math.round(share * 100)}%`;

/** @param {number} ms */
export function duration(ms) {
  if (ms >= 1000) return `${precise.format(ms / 1000)} s`;
  return ms >= 1 || ms === 0 ? `${precise.format(ms)} ms` : `${precise.format(ms * 1000)} µs`;
}

/** @param {number} seconds */
export const ago = (seconds) =>
  seconds < 120 ? `${Math.round(seconds)} s ago` : `${Math.round(seconds / 60)} min ago`;

/** @param {number | string} [bytes] */
export function size(bytes = 0) {
  const power = Math.min(5, Math.floor(Math.log10(Math.max(1, Number(bytes))) / 3));
  return `${precise.format(Number(bytes) / 1000 ** power)} ${["B", "kB", "MB", "GB", "TB", "PB"][power]}`;
}

/** Returns bytes as text, with \xNN for those that cannot be shown. @param {string} bytes @param {string} kept */
function escaped(bytes, kept) {
  return bytes.replace(CHARACTER, (part, at) => {
    // The text \x00 must not look like the byte.
    if (kept.includes(part) && !/^\\x[0-9a-f]{2}/i.test(bytes.slice(at, at + 4))) return part;
    const numbers = Uint8Array.from(part, (byte) => byte.charCodeAt(0));
    const text = decoder.decode(numbers);
    if (text !== "\\" && !HIDDEN.test(text)) return text;
    return Array.from(numbers, (byte) => `\\x${byte.toString(16).padStart(2, "0")}`).join("");
  });
}

/** Returns a key as text from which parseKey gets the same bytes. @param {string} bytes */
export const keyText = (bytes) => escaped(bytes, "");

/** @param {string} bytes */
export const valueText = (bytes) => escaped(bytes, "\\\r\n\t");

/** Returns the offset at or before `at` that is not inside a character. @param {string} bytes @param {number} at */
export function boundary(bytes, at) {
  const begun = /[\xc2-\xf4][\x80-\xbf]*$/.exec(bytes.slice(Math.max(0, at - 3), at));
  return begun && /[\x80-\xbf]/.test(bytes.charAt(at)) ? at - begun[0].length : at;
}

/** @param {string} text */
export const utf8 = (text) => Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join("");

/** @param {string} text */
export const parseKey = (text) =>
  utf8(text).replace(/\\x([0-9a-f]{2})/gi, (_, hex) => String.fromCharCode(Number.parseInt(hex, 16)));
