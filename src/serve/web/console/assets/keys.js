// The key browser: the keys with a prefix, and the versions of one key. Its reads need no leader.

/** @import { State, View } from "./api.js" */
import { CallError, call, OUT_OF_RANGE } from "./api.js";
import { address, badge, card, empty, failure, html, prefixForm } from "./dom.js";
import { count, keyText, parseKey, size, utf8, valueText } from "./text.js";

const KEYS_PER_PAGE = 100;
const VERSIONS_PER_PAGE = 5;
const VALUE_SHOWN_BYTES_MAX = 64_000;
/** As the end of a range, this means all keys. */
const NO_END = "\0";

/** @typedef {{key: string, value?: string, mod_revision: string, version: string, lease?: string}} KeyValue */

/** @param {URLSearchParams} parameters @param {State} state @returns {View} */
export function keysView(parameters, state) {
  const prefix = parameters.get("prefix") ?? "";
  const detail = html("div", "detail");
  const list = html("div", "key-list");

  /** @param {string | null} key */
  function select(key) {
    for (const link of list.querySelectorAll("a")) link.ariaCurrent = link.textContent === key ? "true" : null;
    if (!key) return detail.replaceChildren(card("History", null, empty("Select a key to see its value and history")));
    const versions = html("div", "versions");
    detail.replaceChildren(card("History", "Newest first", html("h3", "mono", key), versions));
    page(versions, versionsOf(parseKey(key)), VERSIONS_PER_PAGE, "Older versions", "Your user may not read this key.");
  }

  async function* links() {
    for await (const bytes of keysWith(parseKey(prefix), state.shard_prefixes)) {
      const key = keyText(bytes);
      const isSelected = key === parameters.get("key");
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

  page(
    list,
    links(),
    KEYS_PER_PAGE,
    "More keys",
    "Your user may not read all these keys. Enter a prefix that it may read.",
  );
  select(parameters.get("key"));
  return {
    element: html(
      "div",
      "stack",
      prefixForm("keys", prefix, "List"),
      html("div", "browser", card("Keys", null, list), detail),
    ),
  };
}

/**
 * Appends the next elements of a source, and a button for more.
 * @param {HTMLElement} parent @param {AsyncIterator<Node>} source @param {number} limit
 * @param {string} label Text of the button. @param {string} remedy Advice for a missing permission.
 * @param {Node} [first] Element that was read ahead.
 */
async function page(parent, source, limit, label, remedy, first) {
  try {
    /** @type {Node | undefined} */
    let next = first ?? (await source.next()).value;
    if (!next) parent.append(empty("Nothing found"));
    for (let shown = 0; next && shown < limit; shown++) {
      parent.append(next);
      next = (await source.next()).value;
    }
    if (!next) return;
    const button = parent.appendChild(html("button", {}, label));
    button.addEventListener("click", () => {
      button.remove();
      page(parent, source, limit, label, remedy, next);
    });
  } catch (error) {
    parent.append(failure(error, remedy));
  }
}

/** Returns the first key behind all keys with a prefix. @param {string} prefix */
function prefixEnd(prefix) {
  const stem = prefix.replace(/\xff+$/, "");
  return stem ? stem.slice(0, -1) + String.fromCharCode(stem.charCodeAt(stem.length - 1) + 1) : NO_END;
}

/** Yields the keys with a prefix, in order. @param {string} prefix @param {string[]} shardPrefixes */
async function* keysWith(prefix, shardPrefixes) {
  const end = prefixEnd(prefix);
  // No range may cross the border of a shard. The shard of "/a/" also has the key "/a".
  const borders = shardPrefixes.map(utf8).flatMap((shard) => {
    const bare = shard.replace(/\/$/, "");
    return [bare, `${bare}\0`, shard, prefixEnd(shard)];
  });
  let from = prefix || "\0";
  const inner = [...new Set(borders)].filter((border) => border > from && (end === NO_END || border < end));
  for (const to of [...inner.sort(), end]) {
    for (let hasMore = true; hasMore; ) {
      const range = { key: btoa(from), range_end: btoa(to), limit: KEYS_PER_PAGE + 1 };
      /** @type {{kvs?: KeyValue[], more?: boolean}} */
      const { kvs = [], more = false } = await call("kv/range", { ...range, keys_only: true, serializable: true });
      const keys = kvs.map(({ key }) => atob(key));
      yield* keys;
      [hasMore, from] = more ? [true, `${keys.at(-1)}\0`] : [false, to];
    }
  }
}

/** Yields the versions of a key, back to its creation or to the last compaction. @param {string} key */
async function* versionsOf(key) {
  // Zero asks for the newest version.
  for (let revision = 0n; ; ) {
    /** @type {KeyValue | undefined} */
    let found;
    try {
      found = (await call("kv/range", { key: btoa(key), revision: String(revision), serializable: true })).kvs?.[0];
    } catch (error) {
      if (!(error instanceof CallError && error.code === OUT_OF_RANGE)) throw error;
      yield empty("Older versions were compacted");
    }
    if (!found) return;
    yield version(found);
    if (found.version === "1") return;
    revision = BigInt(found.mod_revision) - 1n;
  }
}

/** @param {KeyValue} found */
function version({ value = "", mod_revision, version, lease }) {
  const bytes = atob(value);
  const isCut = bytes.length > VALUE_SHOWN_BYTES_MAX;
  const facts = [
    `version ${count(version)}`,
    size(bytes.length) + (isCut ? `, of which the first ${size(VALUE_SHOWN_BYTES_MAX)} are shown` : ""),
    ...(lease ? [`lease ${BigInt(lease).toString(16)}`] : []),
  ];
  const head = html(
    "div",
    "version-head",
    badge("accent", `Revision ${count(mod_revision)}`),
    html("span", "note", facts.join(" · ")),
  );
  return html("article", {}, head, bytes && html("pre", {}, valueText(bytes.slice(0, VALUE_SHOWN_BYTES_MAX))));
}
