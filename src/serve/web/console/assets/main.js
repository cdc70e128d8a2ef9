// The frame of the console: polls the member's state, asks for a login, and opens the view that the address names.

/** @import { Sample, State, View } from "./api.js" */
import { CallError, fetchState, forgetToken, hasToken, logIn, memberName } from "./api.js";
import { badge, html, notice, show } from "./dom.js";
import { keysView } from "./keys.js";
import { CHART_SPAN_MS, overviewView } from "./overview.js";
import { timeoutsView } from "./timeouts.js";
import { usageView } from "./usage.js";

const POLL_INTERVAL_MS = 500;
const HISTORY_INTERVAL_MS = 15_000;
/** Heartbeats without a response after which a follower is silent, unless the election timeout is longer. */
const SILENT_HEARTBEATS = 3;

/** @type {Map<string, (parameters: URLSearchParams, state: State) => View>} */
const VIEWS = new Map([
  ["#overview", overviewView],
  ["#timeouts", timeoutsView],
  ["#usage", usageView],
  ["#keys", keysView],
]);

const find = (/** @type {string} */ selector) => /** @type {HTMLElement} */ (document.querySelector(selector));
const login = /** @type {HTMLFormElement} */ (find("#login"));

/** @type {State | undefined} */
let state;
/** @type {View | undefined} */
let view;
/** @type {Sample[]} */
let samples = [];
/** Whether the request for the last state had a token. */
let wasLoggedIn = false;
/** Time from which a poll asks for the history, by performance.now. */
let historyDue = 0;
/** For each member, its count of round trips in a term, and the time of the last change. @type {Map<string, {mark: string, since: number}>} */
const heard = new Map();

/** A frozen follower keeps its connection. The leader notices that its count of round trips stands still. @param {State} state */
function markSilent(state) {
  // A short adaptive timeout would flag each stall of a follower.
  const limit = Math.max(state.election_ms, state.adapted_election_ms, SILENT_HEARTBEATS * state.heartbeat_ms);
  for (const member of state.members.filter(({ id }) => id !== state.id)) {
    const mark = `${state.leader} ${state.term} ${state.delays.links.find(({ id }) => id === member.id)?.samples}`;
    const before = heard.get(member.id);
    const since = before?.mark === mark ? before.since : state.time_ms;
    heard.set(member.id, { mark, since });
    member.is_silent = state.leader === state.id && member.is_connected && state.time_ms - since > limit;
    if (!member.is_silent) continue;
    const advice = "Check whether it is paused or overloaded, and the network. Stop no other member until it responds.";
    state.warnings.push({ fact: `it gets no response from member ${member.name}`, advice });
  }
}

function openView() {
  if (!state) return;
  const [name = "", query] = location.hash.split(/\?(.*)/);
  const known = VIEWS.has(name) ? name : "#overview";
  for (const link of find("nav").querySelectorAll("a")) link.ariaCurrent = link.hash === known ? "page" : null;
  view = (VIEWS.get(known) ?? overviewView)(new URLSearchParams(query), state);
  find("main").replaceChildren(view.element);
  view.update?.(state, samples);
}

/** @param {State} fresh */
function showState(fresh) {
  state = { ...fresh, history: fresh.history ?? state?.history ?? null };
  markSilent(state);
  const recorded = fresh.history?.samples ?? [];
  // Only this page has the samples from before a restart of the member.
  samples = samples.filter(({ time_ms }) => time_ms < (recorded[0]?.time_ms ?? Infinity)).concat(recorded);
  const { sample, time_ms: now, problems, warnings } = state;
  if (sample && sample.time_ms !== samples.at(-1)?.time_ms) samples.push(sample);
  samples = samples.filter(({ time_ms }) => Math.abs(now - time_ms) <= CHART_SPAN_MS);
  const name = memberName(state, state.id);
  document.title = `${name} · Kontiki`;
  let health = badge("good", "Healthy");
  if (warnings.length > 0) health = badge("warning", "Warning");
  if (problems.length > 0) health = badge("problem", "Not ready");
  show(find("#status"), html("span", { class: "own", title: `Kontiki ${state.version}` }, name), health);
  if (view) view.update?.(state, samples);
  else openView();
}

/** Removes all data from the page. */
function showLogin() {
  const reason = wasLoggedIn
    ? notice("warning", "Your login has ended", "It has expired, or a user or a role has changed. Log in again.")
    : notice("warning", "Authentication was turned on", "Log in to continue.");
  if (state) show(find("#login-error"), reason);
  [state, view, samples, historyDue] = [undefined, undefined, [], 0];
  document.title = "Kontiki";
  find("main").replaceChildren();
  show(find("#status"));
}

/** Polls until the member asks for a login. */
async function poll() {
  /** @type {Node | undefined} */
  let outage;
  let needsLogin = false;
  const withHistory = performance.now() >= historyDue;
  if (withHistory) historyDue = performance.now() + HISTORY_INTERVAL_MS;
  try {
    const isLoggedIn = hasToken();
    showState(await fetchState(withHistory));
    wasLoggedIn = isLoggedIn;
  } catch (error) {
    needsLogin = error instanceof CallError && error.status === 401;
    if (needsLogin) {
      forgetToken();
      showLogin();
    } else {
      const reason = error instanceof CallError ? error.message : "There is no response";
      const advice = `${reason}. The figures below are old. The console keeps trying; other members serve it too.`;
      outage = notice("problem", "This member does not report its state", advice);
      show(find("#status"), badge("problem", "Unreachable"));
    }
  }
  show(find("#outage"), outage);
  find("main").classList.toggle("stale", Boolean(outage));
  find("nav").hidden = !state;
  find("#logout").hidden = !hasToken();
  login.hidden = !needsLogin;
  if (needsLogin) login.querySelector("input")?.focus();
  else setTimeout(poll, POLL_INTERVAL_MS);
}

login.addEventListener("submit", async (event) => {
  event.preventDefault();
  const fields = new FormData(login);
  // A second login at the same time would start a second loop of polls.
  login.inert = true;
  show(find("#login-error"), html("p", { class: "note", role: "status" }, "Logging in… That needs a leader."));
  try {
    await logIn(String(fields.get("user")), String(fields.get("password")));
    login.reset();
    show(find("#login-error"));
    await poll();
  } catch (error) {
    show(find("#login-error"), notice("problem", "The login failed", error instanceof Error && error.message));
  }
  login.inert = false;
  login.querySelector("input")?.focus();
});

find("#logout").addEventListener("click", () => {
  forgetToken();
  location.reload();
});

addEventListener("hashchange", openView);
poll();
