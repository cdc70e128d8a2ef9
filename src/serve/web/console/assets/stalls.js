// The causes of this member's slowest requests, and its longest stalls.

/** @import { State, Wait } from "./api.js" */
import { memberName } from "./api.js";
import { card, empty, html, table, withCode } from "./dom.js";
import { ago, count, duration, percent } from "./text.js";

const ROWS_MAX = 5;

/** @param {State} state */
export function stallCards(state) {
  if (!state.history) return [];
  const { summary } = state.history;
  const member = memberName(state, state.id);
  return [
    card(
      "Slowest requests",
      `slowest percent of ${count(summary.calls)} at ${member}`,
      waits(summary.slowest, "#Share", (share) => percent(share.percent / 100)),
      summary.advice && html("p", {}, ...withCode(summary.advice)),
      html("p", "note", ...withCode("This is the view of one member. `kontiki explain` sees all members.")),
    ),
    card(
      "Longest stalls",
      `at ${member}, whether or not they delayed a request`,
      waits(summary.stalls, "#Ended", (stall) => ago(stall.age_seconds)),
    ),
  ];
}

/** @template {Wait} T @param {T[]} rows @param {string} title Of the last column. @param {(row: T) => string} cell */
function waits(rows, title, cell) {
  if (rows.length === 0) return empty("None in the last ten minutes");
  const cells = rows
    .slice(0, ROWS_MAX)
    .map((row) => [html("span", "name", row.text), duration(row.longest_ms), cell(row)]);
  return table(["Waited for", "#Longest", title], cells);
}
