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
 * @property {{name: string, used_share: number}} nearest_limit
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
 * @typedef {{key: string, value?: string, mod_revision: string, version: string, lease?: string}} KeyValue
 * @typedef {{text: string, longest_ms: number}} Wait
 * @typedef {{fact: string, advice: string}} Finding
 * @typedef {{id: string, samples: number, ms: (number | null)[]}} Delay
 *
 * @typedef {object} View
 * @property {HTMLElement} element
 * @property {(state: State, samples: Sample[]) => void} [update] Called with each new state.
 */

const [TOKEN, USER] = ["kontiki-token", "kontiki-user"];
const STATE_TIMEOUT_MS = 5_000;
const CALL_TIMEOUT_MS = 120_000;

/** gRPC's codes. */
const PERMISSION_DENIED = 7;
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

/** @param {unknown} error */
export const isDenied = (error) => error instanceof CallError && error.code === PERMISSION_DENIED;

/**
 * Returns the result of a request. Yields each error, and repeats the request when the reader continues.
 * @template T @param {() => Promise<T>} attempt @returns {AsyncGenerator<Error, T>}
 */
export async function* retried(attempt) {
  for (;;) {
    try {
      return await attempt();
    } catch (error) {
      yield error instanceof Error ? error : new Error(String(error));
    }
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

/** @param {string} path @param {object | object[]} message A stream takes several. */
function post(path, message, headers = authorization()) {
  const body = [message].flat().map((one) => JSON.stringify(one));
  const signal = AbortSignal.timeout(CALL_TIMEOUT_MS);
  return request(`/v3/${path}`, { method: "POST", headers, body: body.join("\n"), signal });
}

/**
 * Makes a call through the JSON gateway.
 * @param {"kv/range" | "kontiki/usage" | "kontiki/quotas" | "auth/user/get" | "auth/role/get"} path @param {object} message
 */
export async function call(path, message) {
  return (await post(path, message)).json();
}

/** @param {object} request @returns {Promise<{header: {revision: string}, kvs?: KeyValue[], more?: boolean}>} */
export const range = (request) => call("kv/range", { ...request, serializable: true });

/** Yields the results of a stream, and ends it when the reader leaves. @param {Response} response */
async function* results(response) {
  const reader = response.body?.pipeThrough(new TextDecoderStream()).getReader();
  try {
    for (let rest = ""; ;) {
      const piece = await reader?.read();
      if (!piece || piece.done) throw new Error("The member has ended the stream");
      const lines = (rest + piece.value).split("\n");
      rest = lines.pop() ?? "";
      for (const { result, error } of lines.map((line) => JSON.parse(line))) {
        if (error) throw new Error(error.message);
        yield result;
      }
    }
  } finally {
    await reader?.cancel();
  }
}

/**
 * Returns the revisions of a key's deletions, oldest first, and the last compaction if there was one.
 * @param {string} key @param {bigint} until Last revision that is needed.
 */
export async function deletionsOf(key, until) {
  /** @type {{revisions: bigint[], compacted?: bigint}} */
  const found = { revisions: [] };
  for (let next = 1n; next <= until;) {
    const create_request = { key: btoa(key), start_revision: String(next), filters: ["NOPUT"] };
    // The response to the second request tells how far the watch has come.
    for await (const result of results(await post("watch", [{ create_request }, { progress_request: {} }]))) {
      for (const { kv } of result.events ?? []) found.revisions.push(BigInt(kv.mod_revision));
      if (result.compact_revision) next = found.compacted = BigInt(result.compact_revision);
      else if (result.canceled) throw new Error(result.cancel_reason);
      else if (result.created || result.events) continue;
      else next = BigInt(result.header.revision) + 1n;
      break;
    }
  }
  return found;
}

/** Returns the user's permissions to read, as bytes. Needs a leader. */
export async function readPermissions() {
  /** @type {{roles?: string[]}} */
  const { roles = [] } = await call("auth/user/get", { name: sessionStorage.getItem(USER) });
  /** @type {{perm?: {permType?: string, key: string, range_end?: string}[]}[]} */
  const found = await Promise.all(roles.map((role) => call("auth/role/get", { role })));
  const permissions = found.flatMap(({ perm = [] }) => perm).filter(({ permType }) => permType !== "WRITE");
  return permissions.map(({ key, range_end = "" }) => ({ key: atob(key), end: atob(range_end) }));
}

/** @param {string} name @param {string} password */
export async function logIn(name, password) {
  const response = await post("auth/authenticate", { name, password }, {});
  sessionStorage.setItem(TOKEN, (await response.json()).token);
  sessionStorage.setItem(USER, name);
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
