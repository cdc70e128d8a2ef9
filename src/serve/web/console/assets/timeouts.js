// Timeouts: the measured delays against the configured limits, the advice of kontiki tune, and recent elections.

/** @import { Delay, Election, State, View } from "./api.js" */
import { consoleUrl, memberName } from "./api.js";
import { card, empty, html, show, svg, table, withCode } from "./dom.js";
import { byName, count, duration } from "./text.js";

const QUANTILES = ["p50", "p99", "p99.99"];
/** The axis is logarithmic, and spans these powers of ten in milliseconds at least. */
const [POWER_MIN, POWER_MAX] = [-2, 3];

/** @returns {View} */
export function timeoutsView() {
  const element = html("div", "stack");
  return { element, update: (state) => show(element, delays(state), advice(state), elections(state)) };
}

/** @param {State} state */
function delays(state) {
  const { links, disks } = state.delays;
  /** @type {[name: string, colour: number, ms: number][]} */
  const limits = [
    ["heartbeat interval", 4, state.heartbeat_ms],
    [`election timeout (${state.timeout_source})`, 3, state.adapted_election_ms],
  ];
  if (state.adapted_election_ms !== state.election_ms) limits.push(["--election-timeout", 5, state.election_ms]);
  const longest = Math.max(
    ...limits.map(([, , ms]) => ms),
    ...[...links, ...disks].flatMap(({ ms }) => ms.map(Number)),
  );
  const powerMax = Math.max(POWER_MAX, Math.log10(longest)) + 0.4;
  /** @param {number | null} ms A quantile beyond the last bucket is null. */
  const x = (ms) =>
    `${ms === null ? 100 : ((100 * (Math.log10(ms) - POWER_MIN)) / (powerMax - POWER_MIN)).toFixed(2)}%`;
  const ticks = Array.from({ length: Math.floor(powerMax) - POWER_MIN }, (_, at) => 10 ** (POWER_MIN + 1 + at));
  /** @param {number} ms @param {string} kind */
  const mark = (ms, kind) => svg("line", { class: kind, x1: x(ms), x2: x(ms), y1: 0, y2: "100%" });
  /** @param {string} name @param {Delay} delay */
  const row = (name, { samples, ms }) => {
    const figures = ms.map((ms, at) => `${QUANTILES[at]} ${ms === null ? "too long" : duration(ms)}`).join(" · ");
    // Larger dots lie below, so that equal quantiles stay visible.
    const dots = ms.map((ms, at) => svg("circle", { class: `c${at}`, cx: x(ms), cy: "50%", r: 4 + 2.5 * at }));
    return [
      html(
        "div",
        "delay",
        html("b", {}, name),
        html("span", "note", `${count(samples)} samples`),
        html("p", "note", figures),
      ),
      svg(
        "svg",
        { class: "lane", role: "img", "aria-label": `${name}: ${figures}` },
        ...ticks.map((ms) => mark(ms, "grid")),
        ...limits.map(([, colour, ms]) => mark(ms, `limit c${colour}`)),
        svg("line", { class: "range", x1: x(ms[0] ?? null), x2: x(ms.at(-1) ?? null), y1: "50%", y2: "50%" }),
        ...dots.reverse(),
      ),
    ];
  };
  const named = links.map((link) => ({ ...link, name: memberName(state, link.id) })).sort(byName);
  const legend = [
    ...QUANTILES.map((name, at) => html("span", `key c${at}`, name)),
    ...limits.map(([name, colour, ms]) =>
      html("span", `key limit c${colour}`, `${name} `, html("b", {}, duration(ms))),
    ),
  ];
  return card(
    "Delays and timeouts",
    "Upper bounds since this member started",
    html("div", "legend", ...legend),
    html(
      "div",
      "lanes",
      ...named.flatMap((link) => row(`Round trip to ${link.name}`, link)),
      ...disks.flatMap((disk) => row(`Log sync at ${memberName(state, disk.id)}`, disk)),
      svg("svg", { class: "scale" }, ...ticks.map((ms) => svg("text", { x: x(ms), y: 16 }, duration(ms)))),
    ),
  );
}

/** @param {State} state */
function advice(state) {
  const { is_measuring, advice, lacks_samples } = state.delays;
  const section = (/** @type {import("./dom.js").Child[]} */ ...children) => card("Advice", null, ...children);
  if (state.members.length === 1) return section(html("p", {}, "A single member needs no tuning."));
  if (!is_measuring) {
    const url = consoleUrl(state.members.find(({ id }) => id === state.leader && id !== state.id));
    const link = url && html("a", { href: `${url}#timeouts` }, "Open the leader's console.");
    return section(html("p", {}, "Only a leader measures round trips. ", link));
  }
  if (!advice) return section(html("p", {}, "The delays are too long for any timeout. Fix the slowest disk or link."));
  return section(
    html(
      "p",
      {},
      ...withCode(advice),
      lacks_samples && " There are few samples so far, so rare stalls may be missing.",
    ),
    html("p", "note", html("code", {}, "kontiki tune --apply"), " asks all members, and follows this advice."),
  );
}

/** @param {State} state */
function elections(state) {
  const hasShards = state.shard_prefixes.length > 0;
  const row = (/** @type {Election} */ election) => {
    const previous = election.previous ? memberName(state, election.previous) : "";
    const causes = {
      start: "First leader since this member started",
      transfer: `${previous} handed over`,
      disconnect: `The connection to ${previous} was closed`,
      timeout: `${previous} was silent for an election timeout`,
      step_down: `${previous} lost its majority, or its disk stalled or failed`,
    };
    const time = new Date(election.time_ms).toLocaleString("en", {
      dateStyle: "medium",
      timeStyle: "medium",
      hourCycle: "h23",
    });
    return [
      html("b", "name", memberName(state, election.leader), hasShards && ` in shard ${election.shard}`),
      html("span", "name", causes[election.cause]),
      election.leaderless_ms ? duration(election.leaderless_ms) : "–",
      count(election.term),
      time,
    ];
  };
  const titles = ["Leader", "Cause", "#Election took", "#Term", "#Time"];
  const rows = state.elections.map(row);
  return card("Recent elections", "As this member saw them", rows.length > 0 ? table(titles, rows) : empty("None yet"));
}
