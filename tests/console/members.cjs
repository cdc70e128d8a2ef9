// Members for the tests of the console: real processes on free ports of the loopback interface.

const { execFile, spawn } = require("node:child_process");
const { once } = require("node:events");
const { mkdtempSync, rmSync } = require("node:fs");
const { createServer } = require("node:net");
const { join } = require("node:path");
const { setTimeout: pause } = require("node:timers/promises");
const { promisify } = require("node:util");

const TARGET = join(__dirname, "../../target");
const PROGRAM = process.env.KONTIKI_BIN ?? join(TARGET, "debug/kontiki");
/** Limit of every wait. */
const PATIENCE_MS = 90_000;
/** Below the range of outgoing connections, so that no client takes a port before its member does. */
const [FIRST_PORT = 20_000, LAST_PORT = 29_999] = process.env.KONTIKI_TEST_PORTS?.split("-").map(Number) ?? [];
/** Browsers and `fetch` refuse to connect to these. */
const BLOCKED_PORTS = [
  1719, 1720, 1723, 2049, 3659, 4045, 4190, 5060, 5061, 6000, 6566, 6665, 6666, 6667, 6668, 6669, 6679, 6697, 10080,
];
let nextPort = FIRST_PORT + Math.floor((Math.random() * (LAST_PORT - FIRST_PORT)) / 2);

/** @typedef {{name: string, url: string, process: import("node:child_process").ChildProcess}} Member */

/** @returns {Promise<number>} */
async function freePort() {
  const [port, server] = [nextPort++, createServer()];
  if (BLOCKED_PORTS.includes(port)) return freePort();
  try {
    await once(server.listen(port, "127.0.0.1"), "listening");
  } catch {
    return freePort();
  }
  await once(server.close(), "close");
  return port;
}

/** Repeats an attempt until it throws no error. @template T @param {() => Promise<T>} attempt */
async function eventually(attempt) {
  for (const due = Date.now() + PATIENCE_MS; ; await pause(50)) {
    try {
      return await attempt();
    } catch (error) {
      if (Date.now() > due) throw error;
    }
  }
}

/** Runs `kontiki ctl`, `quota` or `timeouts` until it succeeds. @param {Member} member @param {string[]} words */
function ctl(member, ...words) {
  const tls = member.url.startsWith("https") ? ["--insecure-skip-tls-verify"] : [];
  const command = ["quota", "timeouts"].includes(words[0] ?? "") ? words : ["ctl", ...words];
  const line = [...command, `--endpoints=${member.url}`, "--command-timeout=60s", ...tls];
  let isRetry = false;
  return eventually(async () => {
    try {
      return (await promisify(execFile)(PROGRAM, line)).stdout;
    } catch (error) {
      // An attempt that has timed out may have taken effect.
      if (isRetry && /already exists|has been compacted|leader is not among/.test(String(error))) return "";
      isRetry = true;
      throw error;
    }
  });
}

/**
 * Starts a cluster that ends with the test, and waits until it serves.
 * @param {Pick<import("node:test").TestContext, "after">} test @param {string[]} names
 * @param {string[]} flags With --auto-tls, clients use TLS.
 * @returns {Promise<Member[]>}
 */
async function start(test, names, ...flags) {
  const home = mkdtempSync(join(TARGET, "console-"));
  const scheme = flags.includes("--auto-tls") ? "https" : "http";
  const plans = [];
  for (const name of names) {
    plans.push({
      name,
      url: `${scheme}://127.0.0.1:${await freePort()}`,
      peer: `http://127.0.0.1:${await freePort()}`,
    });
  }
  const cluster = plans.map(({ name, peer }) => `${name}=${peer}`).join(",");
  const members = plans.map(({ name, url, peer }, index) => {
    const words = [
      `--name=${name}`,
      `--data-dir=${join(home, String(index))}`,
      `--listen-client-urls=${url}`,
      `--advertise-client-urls=${url}`,
      `--listen-peer-urls=${peer}`,
      `--initial-advertise-peer-urls=${peer}`,
      `--initial-cluster=${cluster}`,
      "--log-level=error",
      ...flags,
    ];
    return { name, url, process: spawn(PROGRAM, words, { stdio: ["ignore", "ignore", "inherit"] }) };
  });
  const ends = members.map((member) => once(member.process, "exit"));
  test.after(async () => {
    for (const member of members) member.process.kill("SIGKILL");
    await Promise.all(ends);
    rmSync(home, { recursive: true });
  });
  for (const member of members) await ctl(member, "endpoint", "health");
  return members;
}

module.exports = { PATIENCE_MS, ctl, eventually, freePort, start };
