// The overview: problems with their remedies, totals, members, and the charts and stalls of the last ten minutes.

/** @import { Finding, Member, Sample, State, View } from "./api.js" */
import { consoleUrl, memberName } from "./api.js";
import { badge, bar, card, html, notice, show, svg, table, withCode } from "./dom.js";
import { stallCards } from "./stalls.js";
import { ago, byName, count, duration, percent, short, size } from "./text.js";

export const CHART_SPAN_MS = 600_000;
/** A chart begins with this span, and grows with its samples. */
const CHART_SPAN_MS_MIN = 30_000;
/** Resolution of the times of a member. */
const TIME_MS_MIN = 0.001;
/** Samples that are further apart get no line between them. */
const GAP_MS = 5_000;
/** Classes c0 to c5 of the style sheet. */
const COLOUR_COUNT = 6;

/** @typedef {[name: string, colour: number, value: (sample: Sample) => number | null | undefined]} Line */

/** @returns {View} */
export function overviewView() {
  const parts = { findings: html("div", "stack"), tiles: html("div", "tiles"), members: html("div") };
  const chartGrid = html("div", "charts");
  return {
    element: html("div", "stack", parts.findings, parts.tiles, parts.members, chartGrid),
    update(state, samples) {
      const problems = state.problems.map((problem) => finding("problem", problem));
      show(parts.findings, ...problems, ...state.warnings.map((warning) => finding("warning", warning)));
      show(parts.tiles, ...tiles(state));
      show(parts.members, members(state));
      show(chartGrid, ...charts(state, samples), ...stallCards(state));
    },
  };
}

/** @param {"problem" | "warning"} kind @param {Finding} finding */
function finding(kind, { fact, advice }) {
  // The advice names subcommands of kontiki ctl between backticks.
  const parts = withCode(advice, "kontiki ctl ");
  const title = fact.replace(/^it /, "This member ").replace(/^its /, "This member's ");
  return notice(kind, title.charAt(0).toUpperCase() + title.slice(1), ...parts);
}

/** Returns the words for a figure that each shard has for itself. @param {State} state */
const ofRoot = (state) => (state.shard_prefixes.length > 0 ? " of shard 0" : "");

/** @param {State} state */
function tiles(state) {
  const share = state.nearest_limit.used_share;
  const hasShards = state.shard_prefixes.length > 0;
  /** @param {string} title @param {string} value @param {string} note @param {Node} [extra] */
  const tile = (title, value, note, extra) =>
    html(
      "section",
      { class: "card tile", "aria-label": title },
      html("h2", {}, title),
      html("b", {}, value),
      html("span", "note", note),
      extra,
    );
  /** @param {string} title @param {number} used @param {number} limit @param {string} name */
  const gauge = (title, used, limit, name) =>
    limit > 0 && limit <= Number.MAX_SAFE_INTEGER
      ? tile(title, size(used), `of ${size(limit)} ${name}`, bar(used / limit))
      : tile(title, size(used), `no ${name}`);
  return [
    tile(
      "Leader",
      state.leader ? memberName(state, state.leader) : "None",
      `term ${count(state.term)}${ofRoot(state)}`,
    ),
    tile(
      "Keys",
      count(state.keys),
      `${hasShards ? "in all shards; " : ""}revision ${count(state.revision)}${ofRoot(state)}`,
    ),
    gauge("Data", state.size_bytes, state.quota_bytes, "quota"),
    gauge("Memory", state.memory_bytes, state.memory_budget_bytes, "budget"),
    tile("Connections", count(state.connections), `${count(state.watches)} watches`),
    tile("Leases", count(state.leases), "in the cluster"),
    tile("Nearest limit", percent(share), `of ${state.nearest_limit.name}`, bar(share)),
  ];
}

/** @param {State} state */
function members(state) {
  const row = (/** @type {Member} */ member) => {
    const [isOwn, isLeader] = [member.id === state.id, member.id === state.leader];
    const name = isOwn ? html("b", {}, member.name) : html("a", { href: consoleUrl(member) }, member.name);
    let role = badge("plain", member.is_learner ? "Learner" : "Follower");
    if (isLeader) role = badge("accent", "Leader");
    else if (!member.is_connected && !member.is_learner) role = badge("plain", "Voter");
    let health = member.is_connected ? badge("good", "Connected") : badge("problem", "Unreachable");
    if (member.is_silent) health = badge("warning", "Silent");
    if (isOwn) health = state.problems.length > 0 ? badge("problem", "Not ready") : badge("good", "Ready");
    return [
      html("span", "name", member.name ? name : "not started", isOwn && html("span", "note wide", " this member")),
      role,
      health,
      member.lag_entries === null ? "–" : count(member.lag_entries),
      html("code", {}, member.id),
      html("code", {}, member.client_urls.join(" ")),
    ];
  };
  const sorted = [...state.members].sort(byName);
  const note =
    state.leader === state.id
      ? `Lag is in log entries${ofRoot(state)}`
      : `Only the leader${ofRoot(state)} knows the lag`;
  return card(
    "Members",
    note,
    table(["Name", `Role${ofRoot(state).replace("of", "in")}`, "Health", "#Lag", "ID", "Client URLs"], sorted.map(row)),
  );
}

/** @param {State} state @param {Sample[]} samples */
function charts(state, samples) {
  /** @param {"read_ms" | "write_ms"} field @returns {Line[]} */
  const percentiles = (field) => ["p50", "p99", "p99.9"].map((name, at) => [name, at, (sample) => sample[field]?.[at]]);
  /** @type {Line[]} */
  const rates = [
    ["writes", 0, (sample) => sample.writes_per_second],
    ["reads", 1, (sample) => sample.reads_per_second],
    ["errors", 3, (sample) => sample.errors_per_second],
  ];
  /** @type {Line[]} */
  const cores = (samples.at(-1)?.core_loads ?? []).map((_, core) => [
    `core ${core}`,
    core % COLOUR_COUNT,
    (sample) => sample.core_loads[core],
  ]);
  const frame = { now: state.time_ms, member: memberName(state, state.id), samples };
  return [
    chart(frame, "Requests per second", rates, (rate) => short(Math.round(rate * 10) / 10), linear(10)),
    chart(frame, "Write latency", percentiles("write_ms"), duration, logarithmic),
    chart(frame, "Read latency", percentiles("read_ms"), duration, logarithmic),
    chart(frame, "Log sync time", [["mean", 0, (sample) => sample.sync_ms]], duration, logarithmic),
    chart(frame, "Load of each core", cores, percent, linear(0.1)),
  ];
}

/** Returns the next number above `value` whose half is round too. @param {number} value */
function roundUp(value) {
  const unit = 10 ** Math.floor(Math.log10(value));
  return unit * ([1, 2, 3, 4, 6, 8].find((factor) => factor * unit >= value) ?? 10);
}

/**
 * The values at the top, the middle and the bottom of a chart, and the height of any value, from 0 to 1.
 * @typedef {{ticks: number[], height: (value: number) => number}} Axis
 */

/** @param {number} topMin Lowest upper end of the axis. @returns {(values: number[]) => Axis} */
function linear(topMin) {
  return (values) => {
    const top = roundUp(values.reduce((a, b) => Math.max(a, b), topMin));
    return { ticks: [top, top / 2, 0], height: (value) => value / top };
  };
}

/** Keeps a median visible beside a spike. An even number of decades has a round middle. @param {number[]} times @returns {Axis} */
function logarithmic(times) {
  const powers = (times.length > 0 ? times : [1]).map((time) => Math.log10(Math.max(time, TIME_MS_MIN)));
  const bottom = Math.floor(powers.reduce((a, b) => Math.min(a, b)));
  const half = Math.max(1, Math.ceil((powers.reduce((a, b) => Math.max(a, b)) - bottom) / 2));
  return {
    ticks: [2, 1, 0].map((step) => 10 ** (bottom + step * half)),
    height: (time) => (Math.log10(Math.max(time, TIME_MS_MIN)) - bottom) / (2 * half),
  };
}

/**
 * @param {{now: number, member: string, samples: Sample[]}} frame
 * @param {string} title @param {Line[]} lines @param {(value: number) => string} format
 * @param {(values: number[]) => Axis} fit
 */
function chart({ now, member, samples }, title, lines, format, fit) {
  const values = lines.flatMap(([, , value]) => samples.map(value)).filter((value) => typeof value === "number");
  const { ticks, height } = fit(values);
  const last = samples.at(-1);
  const end = last && now - last.time_ms < GAP_MS ? last.time_ms : now;
  const span = Math.max(CHART_SPAN_MS_MIN, end - (samples[0]?.time_ms ?? end));
  const paths = lines.flatMap(([, colour, value]) => {
    /** @type {string[][]} */
    const runs = [];
    let previous = Number.NEGATIVE_INFINITY;
    for (const sample of samples) {
      const [y, time] = [value(sample), sample.time_ms];
      if (typeof y === "number") {
        if (time - previous > GAP_MS) runs.push([]);
        runs.at(-1)?.push(`${(100 - (100 * (end - time)) / span).toFixed(2)} ${(100 - 100 * height(y)).toFixed(2)}`);
      }
      previous = typeof y === "number" ? time : Number.NEGATIVE_INFINITY;
    }
    // A step of no length shows a lone sample as a dot.
    const dots = runs.map((run) => (run.length === 1 ? `M${run}h0` : ""));
    return [
      svg("path", { class: `c${colour}`, d: runs.map((run) => `M${run.join("L")}`).join("") }),
      svg("path", { class: `dots c${colour}`, d: dots.join("") }),
    ];
  });
  const legend = lines.map(([name, colour, value]) => {
    const newest = last && value(last);
    return html("span", `key c${colour}`, `${name} `, html("b", {}, typeof newest === "number" ? format(newest) : "–"));
  });
  const box = { viewBox: "0 0 100 100", preserveAspectRatio: "none", role: "img", "aria-label": `${title} over time` };
  const grid = svg("path", { class: "grid", d: "M0 0H100M0 50H100M0 100H100" });
  const labels = (/** @type {string[]} */ texts) => texts.map((text) => html("span", {}, text));
  return card(
    title,
    `at ${member}`,
    html("div", "legend", ...legend),
    html(
      "div",
      "plot",
      html("div", "y-axis", ...labels(ticks.map((tick) => (tick > 0 ? format(tick) : "0")))),
      svg("svg", box, grid, ...paths.reverse()),
      html("div", "x-axis", ...labels([ago(span / 1000), "now"])),
      values.length === 0 && html("span", "idle", last ? "No activity" : "Measuring…"),
    ),
  );
}
