// The key browser: the keys with a prefix, and the versions of one key. Its reads need no leader.

/** @import { State, View } from "./api.js" */
import { CallError, call, lastDeletion, OUT_OF_RANGE } from "./api.js";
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
      if (bytes instanceof Error) {
        yield bytes;
        continue;
      }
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
    "Your user may not read all these keys. Enter a prefix or a whole key that it may read.",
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
 * Appends the next elements of a source, and a button for more. After an error, that button tries again.
 * @param {HTMLElement} parent @param {AsyncIterator<Node | Error>} source @param {number} limit
 * @param {string} label Text of the button. @param {string} remedy Advice for a missing permission.
 * @param {Node} [first] Element that was read ahead.
 */
async function page(parent, source, limit, label, remedy, first) {
  const end = parent.appendChild(html("div", { class: "stack", role: "status" }, empty("Loading…")));
  /** @type {Node | Error | undefined} */
  let next = first ?? (await source.next()).value;
  for (let shown = 0; next instanceof Node && shown < limit; shown++) {
    end.before(next);
    next = (await source.next()).value;
  }
  if (!next) return parent.firstChild === end ? end.replaceChildren(empty("Nothing found")) : end.remove();
  const button = html("button", {}, next instanceof Error ? "Try again" : label);
  end.replaceChildren(...(next instanceof Error ? [failure(next, remedy)] : []), button);
  button.addEventListener("click", () => {
    end.remove();
    page(parent, source, limit, label, remedy, next instanceof Node ? next : undefined);
  });
}

/**
 * Returns the result of a request. Yields each error, and repeats the request when the reader continues.
 * @template T @param {() => Promise<T>} attempt @returns {AsyncGenerator<Error, T>}
 */
async function* retried(attempt) {
  for (;;) {
    try {
      return await attempt();
    } catch (error) {
      yield error instanceof Error ? error : new Error(String(error));
    }
  }
}

/** @param {object} request @returns {Promise<{kvs?: KeyValue[], more?: boolean}>} */
const range = (request) => call("kv/range", { ...request, serializable: true });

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
  // A user may be allowed to read this key, but not the whole prefix.
  const own = prefix && (await range({ key: btoa(prefix), keys_only: true }).catch(() => undefined))?.kvs;
  if (own) {
    yield prefix;
    from = `${prefix}\0`;
  }
  const inner = [...new Set(borders)].filter((border) => border > from && (end === NO_END || border < end));
  for (const to of [...inner.sort(), end]) {
    for (let hasMore = true; hasMore;) {
      const request = { key: btoa(from), range_end: btoa(to), limit: KEYS_PER_PAGE + 1, keys_only: true };
      const { kvs = [], more = false } = yield* retried(() => range(request));
      const keys = kvs.map(({ key }) => atob(key));
      yield* keys;
      [hasMore, from] = more ? [true, `${keys.at(-1)}\0`] : [false, to];
    }
  }
}

/** Yields the versions of a key, back to its creation or to the last compaction. @param {string} key */
async function* versionsOf(key) {
  /** Returns null for a compacted revision. @param {bigint} revision */
  const read = (revision) =>
    range({ key: btoa(key), revision: String(revision) }).then(
      ({ kvs }) => kvs?.[0],
      (error) => (error instanceof CallError && error.code === OUT_OF_RANGE ? null : Promise.reject(error)),
    );
  // Zero asks for the newest version.
  let found = yield* retried(() => read(0n));
  if (!found) {
    const deleted = yield* retried(() => lastDeletion(key));
    if (!deleted) {
      yield empty("This key does not exist. No deletion since the last compaction was found");
      return;
    }
    yield html("article", {}, badge("warning", `Deleted at revision ${count(deleted)}`));
    found = yield* retried(() => read(BigInt(deleted) - 1n));
  }
  while (found) {
    yield version(found);
    if (found.version === "1") return;
    const before = BigInt(found.mod_revision) - 1n;
    found = yield* retried(() => read(before));
  }
  if (found === null) yield empty("Older versions were compacted");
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
