// Usage: the size of each prefix, the quotas, and the busiest prefixes, keys and clients.

/** @import { View } from "./api.js" */
import { call } from "./api.js";
import { address, bar, card, empty, failure, html, prefixForm, show, table } from "./dom.js";
import { count, keyText, parseKey, size } from "./text.js";

const PREFIXES_MAX = 100;
const BUSY_ROWS_MAX = 10;
const BUSY_INTERVAL_MS = 2_000;

/**
 * @typedef {Partial<Record<"prefix" | "keys" | "bytes" | "history_versions" | "history_bytes" | "stored_bytes", string>>} Size
 * @typedef {Partial<Record<"name" | "writes" | "reads" | "bytes" | "watch_events", string>>} Busy
 * @typedef {"bytes" | "keys" | "writes_per_second"} Limited
 * @typedef {Partial<Record<Limited | `${Limited}_limit` | "prefix" | "number" | "freeable_bytes", string>>
 *   & {is_counted?: boolean}} Quota
 * @typedef {object} Usage
 * @property {Size} [total]
 * @property {Size[]} [prefixes]
 * @property {boolean} [truncated]
 * @property {Busy[]} [busy_prefixes]
 * @property {Busy[]} [busy_keys]
 * @property {Busy[]} [busy_clients]
 * @property {number | string} [window_seconds]
 */

/** @param {URLSearchParams} parameters @returns {View} */
export function usageView(parameters) {
  const prefix = parameters.get("prefix") ?? "";
  const [sizePart, busyPart] = [html("div", {}, empty("Counting…")), html("div", "stack")];
  const element = html("div", "stack", prefixForm("usage", prefix, "Count"), sizePart, busyPart);
  const request = { prefix: btoa(parseKey(prefix)), limit: PREFIXES_MAX };
  const refuse = (/** @type {unknown} */ error) => failure(error, "Usage needs a user with the role root.");

  /** The scan of all keys runs once. Only the quotas and the busiest lists are live, also after an error. */
  function followBusy() {
    setTimeout(async () => {
      if (!element.isConnected) return;
      const parts = await call("kontiki/usage", { ...request, skip_scan: true }).then(busy, (error) => [refuse(error)]);
      show(busyPart, await quotas(), ...parts);
      followBusy();
    }, BUSY_INTERVAL_MS);
  }

  call("kontiki/usage", request).then(
    async (usage) => {
      show(sizePart, sizes(usage, prefix));
      show(busyPart, await quotas(), ...busy(usage));
      followBusy();
    },
    (error) => show(sizePart, refuse(error)),
  );
  return { element };
}

/** @param {string} [base64] */
const decoded = (base64 = "") => keyText(atob(base64));

/** @param {string} view @param {Record<string, string>} parameters @param {string} text */
const link = (view, parameters, text) =>
  html("a", { class: "name mono", href: address(view, parameters) }, text || "(no prefix)");

/** @param {Usage} usage @param {string} parent */
function sizes({ total = {}, prefixes = [], truncated }, parent) {
  const weight = (/** @type {Size} */ row) => Number(row.bytes ?? 0) + Number(row.history_bytes ?? 0);
  const figures = (/** @type {Size} */ row) => [
    count(row.keys),
    size(row.bytes),
    count(row.history_versions),
    size(row.history_bytes),
    size(row.stored_bytes),
  ];
  const rows = prefixes.map((row) => {
    const prefix = decoded(row.prefix);
    const hasLevels = prefix.endsWith("/") && prefix !== parent;
    const name = link(hasLevels ? "usage" : "keys", { prefix }, prefix);
    return [html("div", "share", name, bar(weight(row) / weight(total))), ...figures(row)];
  });
  const titles = ["Prefix", "#Keys", "#Size", "#Old versions", "#Their size", "#Stored"];
  const content =
    rows.length > 0 ? table(titles, [...rows, [html("b", {}, "Total"), ...figures(total)]]) : empty("No keys");
  const note = html(
    "span",
    {},
    `Counted at ${new Date().toLocaleTimeString("en-GB")}. `,
    truncated && "Only the largest are listed. ",
    html("a", { href: address("keys", { prefix: parent }) }, "Browse these keys"),
  );
  const legend = "Stored is the size of the keys and their old versions in this member's memory, after compression.";
  return card("Size by prefix", note, content, rows.length > 0 && html("p", "note", legend));
}

/** Returns the card of the quotas. Without any, or after an error, the page has none. */
async function quotas() {
  /** @type {{quotas?: Quota[]}} */
  const { quotas = [] } = await call("kontiki/quotas", {}).catch(() => ({}));
  const rows = quotas.map((quota) => {
    /** @param {Limited} name @param {(value?: string) => string} text */
    const cell = (name, text) => {
      const used = quota.is_counted || name === "writes_per_second" ? text(quota[name]) : "counting";
      const limit = quota[`${name}_limit`];
      return limit === "-1" ? used : `${used} of ${text(limit)}`;
    };
    const prefix = keyText(String.fromCharCode(...new TextEncoder().encode(quota.prefix)));
    return [
      link("usage", { prefix }, prefix),
      count(quota.number),
      cell("bytes", size),
      size(quota.freeable_bytes),
      cell("keys", count),
      cell("writes_per_second", count),
    ];
  });
  const titles = ["Prefix", "#Number", "#Size", "#Compaction frees", "#Keys", "#Writes per second"];
  return rows.length > 0 && card("Quotas", "Set with kontiki quota", table(titles, rows));
}

/** @param {Usage} usage */
function busy(usage) {
  const isQuiet = !(usage.busy_prefixes || usage.busy_keys || usage.busy_clients);
  /** @param {string} title @param {string} column @param {Busy[] | undefined} list @param {(text: string) => Node} name */
  const section = (title, column, list, name) => {
    const rows = (list ?? [])
      .slice(0, BUSY_ROWS_MAX)
      .map((row) => [
        name(decoded(row.name)),
        count(row.writes),
        count(row.reads),
        size(row.bytes),
        count(row.watch_events),
      ]);
    const content = table([column, "#Writes", "#Reads", "#Bytes", "#Watch events"], rows);
    const note = `Estimates for this member, last ${Math.round(Number(usage.window_seconds ?? 0))} s`;
    const none = isQuiet ? "Too few requests for an estimate" : `No ${column.toLowerCase()} stands out`;
    return card(title, note, rows.length > 0 ? content : empty(none));
  };
  return [
    section("Busiest prefixes", "Prefix", usage.busy_prefixes, (prefix) => link("keys", { prefix }, prefix)),
    section("Busiest keys", "Key", usage.busy_keys, (key) => link("keys", { prefix: key, key }, key)),
    section("Busiest clients", "Client", usage.busy_clients, (client) => html("span", "name mono", client)),
  ];
}
