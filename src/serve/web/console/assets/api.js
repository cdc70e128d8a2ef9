// Requests to the member that served the page, and the token that they carry. Nothing here writes a key.

/**
 * @typedef {object} State The response of /ui/state.
 * @property {number} time_ms
 * @property {string} version
 * @property {string} id
 * @property {string | null} leader
 * @property {number} term
 * @property {number} revision
 * @property {number} keys
 * @property {number} size_bytes
 * @property {number} quota_bytes
 * @property {number} memory_bytes
 * @property {number} memory_budget_bytes
 * @property {number} leases
 * @property {number} watches
 * @property {number} connections
 * @property {string[]} shard_prefixes
 * @property {Member[]} members
 * @property {Finding[]} problems
 * @property {Finding[]} warnings
 * @property {number} heartbeat_ms
 * @property {number} election_ms
 * @property {number} adapted_election_ms The election timeout in force.
 * @property {string} timeout_source
 * @property {{links: Delay[], disks: Delay[], is_measuring: boolean, advice: string | null,
 *   lacks_samples: boolean}} delays
 * @property {Election[]} elections
 * @property {Sample | null} sample
 * @property {History | null} history Only on request.
 *
 * @typedef {object} History The member's last ten minutes.
 * @property {Sample[]} samples
 * @property {Summary} summary
 *
 * @typedef {object} Summary
 * @property {number} calls
 * @property {(Wait & {percent: number})[]} slowest
 * @property {string | null} advice
 * @property {(Wait & {age_seconds: number})[]} stalls
 *
 * @typedef {object} Member
 * @property {string} id
 * @property {string} name
 * @property {string[]} client_urls
 * @property {boolean} is_learner
 * @property {boolean} is_connected
 * @property {number | null} lag_entries
 * @property {boolean} [is_silent] Set by this page.
 *
 * @typedef {object} Election
 * @property {number} time_ms
 * @property {number} shard
 * @property {number} term
 * @property {string} leader
 * @property {string | null} previous
 * @property {"start" | "transfer" | "disconnect" | "timeout" | "step_down"} cause
 * @property {number | null} leaderless_ms
 *
 * @typedef {object} Sample
 * @property {number} time_ms
 * @property {number} reads_per_second
 * @property {number} writes_per_second
 * @property {number} errors_per_second
 * @property {number[] | null} read_ms
 * @property {number[] | null} write_ms
 * @property {number | null} sync_ms
 * @property {number[]} core_loads
 *
 * @typedef {{text: string, longest_ms: number}} Wait
 * @typedef {{fact: string, advice: string}} Finding
 * @typedef {{id: string, samples: number, ms: (number | null)[]}} Delay
 *
 * @typedef {object} View
 * @property {HTMLElement} element
 * @property {(state: State, samples: Sample[]) => void} [update] Called with each new state.
 */

const TOKEN = "kontiki-token";
const STATE_TIMEOUT_MS = 5_000;
const CALL_TIMEOUT_MS = 120_000;
/** Time for which a watch looks for deletions. */
const SEARCH_MS = 1_500;

/** gRPC's codes. */
export const PERMISSION_DENIED = 7;
export const OUT_OF_RANGE = 11;
/** etcd's text for a signed token from before a change of any user or role. It has no code of its own. */
const OLD_TOKEN = "etcdserver: revision of auth store is old";

/** An error that the member has responded with. */
export class CallError extends Error {
  /** @param {number} status @param {string} body */
  constructor(status, body) {
    const error = body.startsWith("{") ? JSON.parse(body) : { message: body.trim() || `HTTP status ${status}` };
    super(error.message);
    this.status = status;
    /** @type {number | undefined} */
    this.code = error.code;
  }
}

/** @param {string} path @param {RequestInit} options */
async function request(path, options) {
  const response = await fetch(path, { cache: "no-store", ...options });
  if (response.ok) return response;
  const error = new CallError(response.status, await response.text());
  // The next poll then asks for a login.
  if (error.message === OLD_TOKEN) forgetToken();
  throw error;
}

/** @returns {Record<string, string>} */
function authorization() {
  const token = sessionStorage.getItem(TOKEN);
  return token ? { Authorization: token } : {};
}

/** @param {boolean} withHistory @returns {Promise<State>} */
export async function fetchState(withHistory) {
  const path = withHistory ? "/ui/state?history" : "/ui/state";
  return (await request(path, { headers: authorization(), signal: AbortSignal.timeout(STATE_TIMEOUT_MS) })).json();
}

/** @param {string} path @param {object} message */
function post(path, message, headers = authorization()) {
  const signal = AbortSignal.timeout(CALL_TIMEOUT_MS);
  return request(`/v3/${path}`, { method: "POST", headers, body: JSON.stringify(message), signal });
}

/** Makes a call through the JSON gateway. @param {"kv/range" | "kontiki/usage"} path @param {object} message */
export async function call(path, message) {
  return (await post(path, message)).json();
}

/**
 * Returns the revision of a key's last deletion, if a short watch of the history finds one.
 * @param {string} key @returns {Promise<string | undefined>}
 */
export async function lastDeletion(key, start_revision = "1") {
  const message = { create_request: { key: btoa(key), start_revision, filters: ["NOPUT"] } };
  const reader = (await post("watch", message)).body?.pipeThrough(new TextDecoderStream()).getReader();
  // A watch does not tell when it has reached the present.
  setTimeout(() => reader?.cancel(), SEARCH_MS);
  let text = "";
  for (let piece = await reader?.read(); piece && !piece.done; piece = await reader?.read()) text += piece.value;
  const lines = text.split("\n").slice(0, -1);
  const results = lines.map((line) => JSON.parse(line).result ?? {});
  const compacted = results.find((result) => result.compact_revision)?.compact_revision;
  if (compacted && start_revision === "1") return lastDeletion(key, compacted);
  return results.flatMap((result) => result.events ?? []).at(-1)?.kv.mod_revision;
}

/** @param {string} name @param {string} password */
export async function logIn(name, password) {
  const response = await post("auth/authenticate", { name, password }, {});
  sessionStorage.setItem(TOKEN, (await response.json()).token);
}

export function forgetToken() {
  sessionStorage.removeItem(TOKEN);
}

export function hasToken() {
  return sessionStorage.getItem(TOKEN) !== null;
}

/** @param {State} state @param {string} id */
export function memberName(state, id) {
  return state.members.find((member) => member.id === id)?.name || id;
}

/** Returns the address of another member's console, if it advertises an HTTP URL. @param {Member} [member] */
export function consoleUrl(member) {
  const url = member?.client_urls.find((url) => /^https?:\/\//.test(url));
  return url && `${url}/ui`;
}
