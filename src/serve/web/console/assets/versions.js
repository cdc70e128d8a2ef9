// The history of one key: its versions and deletions, and the differences between the versions.

/** @import { KeyValue } from "./api.js" */
import { CallError, deletionsOf, OUT_OF_RANGE, range, retried } from "./api.js";
import { diff } from "./diff.js";
import { badge, empty, html } from "./dom.js";
import { boundary, count, size, valueText } from "./text.js";

/** Bytes of a value or of a difference that are shown at first. */
const SHOWN_BYTES = 64_000;
/** Equal bytes on each side of a change. */
const CONTEXT_BYTES = 60;
/** Time in which the browser must begin to save a value. */
const DOWNLOAD_MS = 60_000;

/** Yields the elements of a key's history, back to the last compaction. Yields nothing without one. @param {string} key */
export async function* versionsOf(key) {
  /** Returns null for a compacted revision. @param {bigint} revision */
  const read = (revision) =>
    range({ key: btoa(key), revision: String(revision) }).then(
      ({ kvs }) => kvs?.[0],
      (error) => (error instanceof CallError && error.code === OUT_OF_RANGE ? null : Promise.reject(error)),
    );
  const compare = comparisons();
  const { header, kvs } = yield* retried(() => range({ key: btoa(key) }));
  /** @type {KeyValue | null | undefined} */
  let found = kvs?.[0];
  let [revision, hasHistory] = [BigInt(header.revision), Boolean(found)];
  /** @type {Awaited<ReturnType<typeof deletionsOf>> | undefined} */
  let deletions;
  while (found !== null) {
    if (found) {
      yield version(key, found, compare);
      revision = BigInt(found.mod_revision) - 1n;
      found = found.version === "1" ? undefined : yield* retried(() => read(revision));
      continue;
    }
    deletions ??= yield* retried(() => deletionsOf(key, revision));
    const deleted = deletions.revisions.findLast((number) => number <= revision);
    if (!deleted) {
      if (hasHistory && deletions.compacted) yield empty("A compaction has removed any earlier history");
      return;
    }
    yield html("article", {}, html("div", {}, badge("warning", `Deleted at revision ${count(String(deleted))}`)));
    [revision, hasHistory] = [deleted - 1n, true];
    found = yield* retried(() => read(revision));
  }
  yield empty("Older versions were compacted");
}

/**
 * Returns a function that takes the versions of a key, newest first. For each, it returns an element that shows the
 * changes since any older one of them.
 */
function comparisons() {
  /** @type {((older: KeyValue) => void)[]} */
  const offers = [];
  /** @param {KeyValue} found @param {HTMLDetailsElement} whole Collapsed once there are changes to show. */
  return (found, whole) => {
    for (const offer of offers) offer(found);
    const [select, changes, isNewest] = [html("select"), html("div"), offers.length === 0];
    const element = html(
      "div",
      { class: "stack", hidden: "" },
      html("label", "note", "Changes since ", select),
      changes,
    );
    /** @type {KeyValue[]} */
    const bases = [];
    const draw = () =>
      changes.replaceChildren(difference(atob(bases[select.selectedIndex]?.value ?? ""), atob(found.value ?? "")));
    select.addEventListener("change", draw);
    offers.push((older) => {
      select.append(html("option", {}, `revision ${count(older.mod_revision)}`));
      if (bases.push(older) > 1) return;
      [element.hidden, whole.open] = [false, isNewest];
      draw();
    });
    return element;
  };
}

/** @param {string} key @param {KeyValue} found @param {ReturnType<typeof comparisons>} compare */
function version(key, found, compare) {
  const { value = "", mod_revision, version, lease } = found;
  const bytes = atob(value);
  const facts = [
    `version ${count(version)}`,
    size(bytes.length),
    ...(lease ? [`lease ${BigInt(lease).toString(16)}`] : []),
  ];
  const button = html("button", {}, "Download");
  button.addEventListener("click", () => download(bytes, `${key.slice(-100)}-${mod_revision}.bin`));
  const head = html(
    "div",
    "version-head",
    badge("accent", `Revision ${count(mod_revision)}`),
    html("span", "note", facts.join(" · ")),
    button,
  );
  const whole = html("details", { open: "" }, html("summary", "note", "Value"), shown("value", [["span", bytes]]));
  return html("article", {}, head, compare(found, whole), bytes && whole);
}

/** @param {string} bytes @param {string} name */
function download(bytes, name) {
  const content = Uint8Array.from(bytes, (byte) => byte.charCodeAt(0));
  const href = URL.createObjectURL(new Blob([content], { type: "application/octet-stream" }));
  html("a", { href, download: name.replace(/^\W+/, "").replace(/[^\w.-]+/g, "_") }).click();
  setTimeout(() => URL.revokeObjectURL(href), DOWNLOAD_MS);
}

/** @typedef {[tag: "span" | "del" | "ins" | "skipped", bytes: string]} Piece */

/** @param {string} old @param {string} fresh */
function difference(old, fresh) {
  if (old === fresh) return html("p", "note", "The values are equal");
  const pieces = diff(old, fresh).flatMap(({ kept, removed, added }, index) => {
    const from = index > 0 ? cut(kept, CONTEXT_BYTES) : 0;
    const to = removed || added ? cut(kept, Math.max(0, kept.length - CONTEXT_BYTES)) : kept.length;
    /** @type {Piece[]} */
    const context = [
      ["span", kept.slice(0, from)],
      ["skipped", kept.slice(from, to)],
      ["span", kept.slice(to)],
    ];
    return (to - from > CONTEXT_BYTES ? context : [/** @type {Piece} */ (["span", kept])]).concat([
      ["del", removed],
      ["ins", added],
    ]);
  });
  return shown("changes", pieces);
}

/** Returns the begin of a line shortly before `at`, or else that of a character. @param {string} bytes @param {number} at */
function cut(bytes, at) {
  const line = bytes.lastIndexOf("\n", at) + 1;
  return at - line < CONTEXT_BYTES ? line : boundary(bytes, at);
}

/** Returns pieces as text. A long removal leaves room for its replacement. @param {string} kind @param {Piece[]} pieces */
function shown(kind, pieces, limit = SHOWN_BYTES) {
  const [text, left] = [html("pre", kind), { del: limit, rest: limit }];
  let hiddenBytes = 0;
  for (const [tag, bytes] of pieces.filter(([, bytes]) => bytes)) {
    const side = tag === "del" ? "del" : "rest";
    if (tag === "skipped") {
      if (left.rest > 0) text.append(html("span", tag, `… ${size(bytes.length)} unchanged …`));
      continue;
    }
    const part = bytes.slice(0, boundary(bytes, Math.max(0, left[side])));
    if (part) text.append(html(tag, {}, valueText(part)));
    left[side] -= bytes.length;
    hiddenBytes += bytes.length - part.length;
  }
  if (hiddenBytes === 0) return text;
  const button = html("button", {}, `Show more (${size(hiddenBytes)} left)`);
  const element = html("div", "stack", text, button);
  button.addEventListener("click", () => {
    const [longer, { scrollTop }] = [shown(kind, pieces, 4 * limit), text];
    element.replaceWith(longer);
    (longer.querySelector("pre") ?? longer).scrollTop = scrollTop;
  });
  return element;
}
