// The key browser: the keys with a prefix, beside the history of one key. Its reads of keys need no leader.

/** @import { State, View } from "./api.js" */
import { isDenied, range, readPermissions, retried } from "./api.js";
import { address, card, empty, failure, html, prefixForm, show } from "./dom.js";
import { keyText, parseKey, utf8 } from "./text.js";
import { versionsOf } from "./versions.js";

const KEYS_PER_PAGE = 100;
const VERSIONS_PER_PAGE = 5;
/** Sorts behind all keys. A request has a zero byte instead. */
const NO_END = "\u0100";

/** @typedef {{from: string, to: string}} KeyRange */

/** @param {URLSearchParams} parameters @param {State} state @returns {View} */
export function keysView(parameters, state) {
  const prefix = parameters.get("prefix") ?? "";
  const [detail, list, readable] = [html("div", "detail"), html("div", "key-list"), html("p", "note readable")];

  /** @param {string} key @param {AsyncIterator<Node | Error>} source @param {Node | Error} [first] */
  function select(key, source = versionsOf(parseKey(key)), first = undefined) {
    for (const link of list.querySelectorAll("a")) link.ariaCurrent = link.textContent === key ? "true" : null;
    const versions = html("div", "versions");
    detail.replaceChildren(card("History", "Newest first", html("h3", "mono", key), versions));
    const none = () => empty("This key does not exist, and was not deleted since the last compaction");
    page(versions, source, { limit: VERSIONS_PER_PAGE, label: "Older versions", none }, first);
  }

  /** Shows the history of the prefix itself if it has any. No list has the name of a deleted key. */
  async function selectPrefix() {
    const placeholder = detail.appendChild(card("History", null, empty("Select a key to see its value and history")));
    const source = versionsOf(parseKey(prefix));
    const first = prefix && (await source.next()).value;
    if (first && !isDenied(first) && placeholder.parentNode) select(prefix, source, first);
  }

  async function* links() {
    const onDenied = (/** @type {KeyRange[]} */ ranges) => show(readable, ...describe(ranges));
    for await (const bytes of keysWith(parseKey(prefix), state.shard_prefixes, onDenied)) {
      if (bytes instanceof Error) {
        yield bytes;
        continue;
      }
      const key = keyText(bytes);
      const isSelected = key === detail.querySelector("h3")?.textContent;
      const link = html(
        "a",
        { href: address("keys", { prefix, key }), "aria-current": isSelected ? "true" : undefined },
        key,
      );
      // Following the link would load the list again, and lose its further pages.
      link.addEventListener("click", (event) => {
        if (event.ctrlKey || event.metaKey || event.shiftKey) return;
        event.preventDefault();
        history.replaceState(null, "", link.href);
        select(key);
        detail.scrollIntoView({ block: "nearest" });
      });
      yield link;
    }
  }

  const none = () =>
    empty(
      readable.hasChildNodes()
        ? "None of these keys has this prefix"
        : "No key has this prefix now. A deleted key opens by its whole name, which Usage lists",
    );
  page(list, links(), { limit: KEYS_PER_PAGE, label: "More keys", none });
  const key = parameters.get("key");
  if (key) select(key);
  else selectPrefix();
  return {
    element: html(
      "div",
      "stack",
      prefixForm("keys", prefix, "List"),
      html("div", "browser", card("Keys", null, readable, list), detail),
    ),
  };
}

/** Returns a sentence about the keys that the user may read. @param {KeyRange[]} ranges */
function describe(ranges) {
  if (ranges.length === 0) return ["Your user may not read any key."];
  const parts = ranges.map(({ from, to }) => {
    const first = keyText(from);
    const link = html("a", { class: "mono", href: address("keys", { prefix: first }) }, first);
    if (to === `${from}\0`) return ["the key ", link];
    if (to === prefixEnd(from)) return ["the prefix ", link];
    return ["from ", link, to === NO_END ? " on" : ` up to before ${keyText(to)}`];
  });
  return ["Your user may read only ", ...parts.flatMap((part, index) => [index > 0 && ", ", ...part])];
}

/**
 * Appends the next elements of a source, and a button for more. After an error, that button tries again.
 * @param {HTMLElement} parent @param {AsyncIterator<Node | Error>} source
 * @param {{limit: number, label: string, none: () => Node}} options Text of the button, and element for an empty source.
 * @param {Node | Error} [first] Element that was read ahead.
 */
async function page(parent, source, options, first) {
  const end = parent.appendChild(html("div", { class: "stack", role: "status" }, empty("Loading…")));
  /** @type {Node | Error | undefined} */
  let next = first ?? (await source.next()).value;
  for (let shown = 0; next instanceof Node && shown < options.limit; shown++) {
    end.before(next);
    next = (await source.next()).value;
  }
  if (!next) return parent.firstChild === end ? end.replaceChildren(options.none()) : end.remove();
  const button = html("button", {}, next instanceof Error ? "Try again" : options.label);
  end.replaceChildren(...(next instanceof Error ? [failure(next, "Your user may not read this.")] : []), button);
  button.addEventListener("click", () => {
    end.remove();
    page(parent, source, options, next instanceof Node ? next : undefined);
  });
}

/** Returns the first key behind all keys with a prefix. @param {string} prefix */
function prefixEnd(prefix) {
  const stem = prefix.replace(/\xff+$/, "");
  return stem ? stem.slice(0, -1) + String.fromCharCode(stem.charCodeAt(stem.length - 1) + 1) : NO_END;
}

/** Returns the ranges that the user may read, in the order of their first keys. @returns {Promise<KeyRange[]>} */
async function readableRanges() {
  const ranges = (await readPermissions()).map(({ key, end }) => ({
    from: key,
    to: end === "\0" ? NO_END : end || `${key}\0`,
  }));
  const distinct = new Map(ranges.map((range) => [JSON.stringify(range), range]));
  return [...distinct.values()].sort((a, b) => Number(a.from > b.from) - Number(a.from < b.from));
}

/**
 * Yields the keys with a prefix that the user may read, in order.
 * @param {string} prefix @param {string[]} shardPrefixes
 * @param {(ranges: KeyRange[]) => void} onDenied Gets the readable ranges, if these do not cover the prefix.
 */
async function* keysWith(prefix, shardPrefixes, onDenied) {
  const end = prefixEnd(prefix);
  // No range may cross the border of a shard. The shard of "/a/" also has the key "/a".
  const borders = shardPrefixes.map(utf8).flatMap((shard) => {
    const bare = shard.replace(/\/$/, "");
    return [bare, `${bare}\0`, shard, prefixEnd(shard)];
  });
  let [next, ranges] = [prefix || "\0", [{ from: "", to: NO_END }]];
  async function read() {
    const { from: first, to: last } = ranges.find(({ to }) => to > next) ?? { from: end, to: end };
    const [, from = next] = [first, next].sort();
    if (from >= end) return { keys: [], rest: end };
    const [to = end] = [...borders, last, end].filter((border) => border > from).sort();
    const range_end = to === `${from}\0` ? "" : btoa(to === NO_END ? "\0" : to);
    const { kvs = [], more } = await range({ key: btoa(from), range_end, limit: KEYS_PER_PAGE + 1, keys_only: true });
    const keys = kvs.map(({ key }) => atob(key));
    return { keys, rest: more ? `${keys.at(-1)}\0` : to };
  }
  /** @param {unknown} error */
  async function readPermitted(error) {
    if (!isDenied(error)) throw error;
    ranges = await readableRanges();
    onDenied(ranges);
    return read();
  }
  while (next < end) {
    const { keys, rest } = yield* retried(() => read().catch(readPermitted));
    yield* keys;
    next = rest;
  }
}
