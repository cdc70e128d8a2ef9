// The console in headless Chromium, against real members. `tools/test console` installs the tools and runs this file.

const assert = require("node:assert/strict");
const { mkdtempSync, readFileSync, rmSync, writeFileSync } = require("node:fs");
const { tmpdir } = require("node:os");
const { join } = require("node:path");
const { after, before, describe, test } = require("node:test");
const { setTimeout: pause } = require("node:timers/promises");
const { launch } = require("./browser.cjs");
const { PATIENCE_MS, ctl, eventually, freePort, start } = require("./members.cjs");

/** @import { TestContext } from "node:test" */
/** @import { Locator, Page } from "playwright-core" */
/** @import { Member } from "./members.cjs" */

const MARKUP = "<img src=x onerror=alert(1)>";

/** @type {import("playwright-core").Browser} */
let browser;
before(async () => {
  browser = await launch();
});
after(() => browser.close());

describe("the console", { concurrency: true }, () => {
  test("three members", { concurrency: 1 }, threeMembers);
  test("long heartbeats are no silence", longHeartbeats);
  test("a new page has the history", history);
  test("login and permissions, over TLS and with shards", logins);
  test("signed tokens, single keys and failed pages", deadEnds);
  test("the history of a key", { concurrency: 1 }, keyHistory);
  test("a resumption is no election", resumption);
  test("the policy, the metrics port and the flag", guards);
});

/** Opens a console, and collects its errors and its requests to other origins. @param {Member} member */
async function open(member) {
  const page = await browser.newPage({ ignoreHTTPSErrors: true });
  page.setDefaultTimeout(PATIENCE_MS);
  /** @type {string[]} */
  const errors = [];
  page.on("console", (message) => message.type() === "error" && errors.push(message.text()));
  page.on("pageerror", (error) => errors.push(error.message));
  page.on("request", (request) => request.url().startsWith(`${member.url}/`) || errors.push(request.url()));
  await page.goto(`${member.url}/ui`);
  return { page, errors };
}

/** @param {Page} page @param {string} name */
const card = (page, name) => page.getByRole("region", { name, exact: true });

/** Waits until an element has a text. @param {Locator} element @param {string | RegExp} text */
const shows = (element, text) => element.filter({ hasText: text }).first().waitFor();

/** @param {Page} page @param {string} view */
const visit = (page, view) => page.getByRole("navigation").getByRole("link", { name: view }).click();

/** @param {Page} page @param {string} prefix */
async function search(page, prefix) {
  await page.getByRole("textbox", { name: "Prefix" }).fill(prefix);
  await page.keyboard.press("Enter");
}

/** @param {Page} page @param {string} user @param {string} password */
async function logIn(page, user, password) {
  await page.locator("#login:not([inert])").getByLabel("User").fill(user);
  await page.getByLabel("Password").fill(password);
  await page.getByRole("button", { name: "Log in" }).click();
}

/** @param {Member} member @param {string} path @param {object} message */
function call(member, path, message) {
  return eventually(async () => {
    const response = await fetch(`${member.url}/v3/${path}`, { method: "POST", body: JSON.stringify(message) });
    assert.equal(response.status, 200);
    return response.json();
  });
}

/** Returns the leader and the followers, once all agree. @param {Member[]} members */
function roles(members) {
  return eventually(async () => {
    const statuses = await Promise.all(members.map((member) => call(member, "maintenance/status", {})));
    assert.equal(new Set(statuses.map((status) => status.leader)).size, 1);
    const leader = members[statuses.findIndex((status) => status.leader === status.header.member_id)];
    const [follower, other] = members.filter((member) => member !== leader);
    assert(leader && follower && other);
    const id = BigInt(statuses[members.indexOf(follower)].header.member_id).toString(16);
    return { leader, follower, other, followerId: id };
  });
}

/** @param {TestContext} t */
async function threeMembers(t) {
  // With this timeout, a busy machine causes no election of its own.
  const members = await start(t, ["<img>", "<i>m2</i>", "m3&amp;"], "--election-timeout=5000");
  const { leader } = await roles(members);
  const put = (/** @type {string} */ key, value = "") => call(leader, "kv/put", { key: btoa(key), value: btoa(value) });
  const { page, errors } = await open(leader);
  const assertNoMarkup = async () =>
    assert.equal(await page.locator("main :is(img, i), #status :is(img, i)").count(), 0);

  await t.test("the overview has the members, and charts that follow the load", async () => {
    const rows = card(page, "Members").getByRole("row");
    for (const member of members) {
      await shows(rows.filter({ hasText: member.name }), member === leader ? /Leader.*Ready/ : /FollowerConnected\d/);
    }
    for (const [title, legend] of Object.entries({
      "Requests per second": /writes (?!0r)[\d.]+reads (?!0e)\d/,
      "Write latency": /p50 \d.*p99 \d.*p99\.9 \d/,
      "Read latency": /p50 \d/,
      "Log sync time": /mean \d/,
      "Load of each core": /core 0 \d+%/,
    })) {
      await eventually(async () => {
        await put("/load");
        await call(leader, "kv/range", { key: btoa("/load") });
        assert.match(String(await card(page, title).locator(".legend").textContent()), legend);
      });
      assert.match(
        String(await card(page, title).locator("path.c0:not(.dots)").first().getAttribute("d")),
        /^M[\d.]+ [\d.]+/,
      );
    }
    await assertNoMarkup();
  });

  await t.test("the timeouts have delays, limits and advice", async () => {
    await visit(page, "Timeouts");
    const delays = card(page, "Delays and timeouts");
    for (const member of members) {
      await shows(delays, `${member === leader ? "Log sync at" : "Round trip to"} ${member.name}`);
    }
    await shows(delays, "heartbeat interval 100 mselection timeout (flags) 5 s");
    await shows(card(page, "Advice"), /the present timeout of 5000 ms|too long for any timeout/);
    await shows(card(page, "Recent elections"), "First leader");
    await assertNoMarkup();
  });

  await t.test("the key browser has pages of keys, and their versions as text", async () => {
    await Promise.all(Array.from({ length: 120 }, (_, number) => put(`/many/${1000 + number}`)));
    await put(`/app/${MARKUP}`, "first");
    await put(`/app/${MARKUP}`, MARKUP);
    await put("/app/\xff\\\xc3\xa9", "\0binary");
    await visit(page, "Keys");
    await search(page, "/many/");
    const keys = card(page, "Keys").getByRole("link");
    await page.getByRole("button", { name: "More keys" }).click();
    await shows(keys, "/many/1119");
    assert.equal(await keys.count(), 120);

    await search(page, "/app/");
    await keys.filter({ hasText: MARKUP }).click();
    const values = card(page, "History").locator("pre.value");
    await shows(card(page, "History").locator("del"), "first");
    // A retried put adds an equal version.
    assert.deepEqual([...new Set(await values.allTextContents())], [MARKUP, "first"]);
    await assertNoMarkup();
    await keys.filter({ hasText: "/app/\\xff\\x5cé" }).click();
    await page.reload();
    await shows(values, "\\x00binary");

    await put("/two  spaces", "\\x00 \\n");
    await call(leader, "kv/deleterange", { key: btoa("/two  spaces") });
    await page.goto(`${leader.url}/ui#keys?key=/two++spaces`);
    await shows(card(page, "History"), "Deleted at revision");
    await shows(values, "\\x5cx00 \\n");
    assert.equal(await card(page, "History").locator("h3").innerText(), "/two  spaces");
  });

  await t.test("the usage has sizes by prefix, and the busiest key", async () => {
    await visit(page, "Usage");
    const sizes = card(page, "Size by prefix");
    await shows(sizes.getByRole("row"), /^\/many\/120/);
    await shows(sizes, /Counted at \d\d:\d\d:\d\d/);
    // About four of these keys were sampled, and each had one write.
    await shows(card(page, "Busiest keys"), "Estimates");
    assert.doesNotMatch(String(await card(page, "Busiest keys").textContent()), /\/many\//);
    await sizes.getByRole("link", { name: "/app/" }).click();
    await shows(sizes.getByRole("row"), `/app/${MARKUP}`);
    await eventually(async () => {
      await Promise.all(Array.from({ length: 20 }, () => put(`/app/${MARKUP}`)));
      assert((await card(page, "Busiest keys").textContent())?.includes(`/app/${MARKUP}`));
    });
    await assertNoMarkup();
  });

  await t.test("the usage has each quota, and the overview the nearest limit", async () => {
    await ctl(leader, "quota", "set", "/many/", "--keys=240");
    await visit(page, "Usage");
    await shows(card(page, "Quotas").getByRole("row"), /^\/many\/.*120 of 240/);
    await visit(page, "Overview");
    await shows(card(page, "Nearest limit"), "50%of the keys of quota 1");
    await ctl(leader, "quota", "remove", "/many/");
  });

  await t.test("the leader marks a frozen follower", async (t) => {
    const { leader, follower } = await roles(members);
    const watching = await open(leader);
    t.after(() => watching.page.close());
    t.after(() => follower.process.kill("SIGCONT"));
    follower.process.kill("SIGSTOP");
    await shows(card(watching.page, "Members").getByRole("row").filter({ hasText: follower.name }), "Silent");
    await shows(watching.page.locator("#status"), "Warning");
  });

  await t.test("a handover and a killed leader appear with their causes", async (t) => {
    await page.close();
    const { leader: first, follower: second, other, followerId } = await roles(members);
    const watching = await open(other);
    await visit(watching.page, "Timeouts");
    await ctl(first, "move-leader", followerId);
    await shows(card(watching.page, "Recent elections"), `${second.name}${first.name} handed over`);

    await visit(watching.page, "Overview");
    await shows(card(watching.page, "Leader"), second.name);
    const killed = Date.now();
    second.process.kill("SIGKILL");
    await shows(card(watching.page, "Members").getByRole("row").filter({ hasText: second.name }), "Unreachable");
    t.diagnostic(`the killed leader appeared after ${Date.now() - killed} ms`);
    await shows(watching.page.getByRole("alert"), `no connection to member ${second.name}`);
    const successor = await eventually(async () => {
      const statuses = await Promise.all([first, other].map((member) => call(member, "maintenance/status", {})));
      return [first, other][statuses.findIndex((status) => status.leader === status.header.member_id)] ?? assert.fail();
    });
    const leading = await open(successor);
    await shows(card(leading.page, "Members").getByRole("row").filter({ hasText: second.name }), "Unreachable–");
    await leading.page.close();
    await visit(watching.page, "Timeouts");
    await shows(card(watching.page, "Recent elections"), `The connection to ${second.name} was closed`);
    assert.deepEqual([...errors, ...watching.errors], []);

    await visit(watching.page, "Overview");
    first.process.kill("SIGKILL");
    await shows(watching.page.getByRole("alert"), "has no leader: it reaches 1 of 3 voters, and needs 2");
    await watching.page.goto(`${other.url}/ui#keys?prefix=/two++spaces`);
    await shows(card(watching.page, "History"), /Deleted at revision.*x00/);
    other.process.kill("SIGKILL");
    await shows(watching.page.getByRole("alert"), "does not report its state");
  });
}

/** @param {TestContext} t */
async function longHeartbeats(t) {
  const members = await start(t, ["m1", "m2", "m3"]);
  await ctl(members[0] ?? assert.fail(), "timeouts", "set", "--heartbeat-interval=2000", "--election-timeout=20000");
  const { leader } = await roles(members);
  const { page } = await open(leader);
  t.after(() => page.close());
  // These polls span three heartbeats.
  for (let polls = 0; polls < 12; polls++) {
    await page.waitForResponse(`${leader.url}/ui/state`);
    assert.doesNotMatch(String(await card(page, "Members").textContent()), /Silent/);
  }
}

/** @param {TestContext} t */
async function history(t) {
  const members = await start(t, ["<i>1", "<i>2"], "--election-timeout=5000");
  const [member] = members;
  assert(member);
  const state = async (query = "") => (await fetch(`${member.url}/ui/state${query}`)).json();
  await eventually(async () => {
    for (const frozen of members) {
      frozen.process.kill("SIGSTOP");
      const put = call(member, "kv/put", { key: btoa("k") });
      await pause(500);
      frozen.process.kill("SIGCONT");
      await put;
    }
    const { summary } = (await state("?history")).history ?? {};
    assert.match(JSON.stringify(summary?.stalls), /a pause of <i>1/);
    assert(summary.advice);
  });
  // From here on, only the history has writes.
  const end = Date.now();
  await eventually(async () => {
    const { sample, history } = await state();
    assert(sample.time_ms > end && !sample.write_ms && !history);
  });
  const { page, errors } = await open(member);
  t.after(() => page.close());
  assert.match(String(await card(page, "Write latency").locator("path.c0:not(.dots)").getAttribute("d")), /^M/);
  // The cards outlast polls without a history.
  for (let polls = 0; polls < 2; polls++) await page.waitForResponse(`${member.url}/ui/state`);
  assert.match(String(await page.locator("main").textContent()), /Longest stalls.*a pause of <i>1/);
  await shows(card(page, "Slowest requests"), /of the slowest requests waited for.*kontiki explain sees all members/);
  assert.deepEqual(errors, []);
}

/** @param {TestContext} t */
async function logins(t) {
  const [member] = await start(t, ["m1"], "--auto-tls", "--bcrypt-cost=4", "--shard-prefixes=/app/");
  assert(member);
  for (const line of [
    "put /a old",
    "put /a new",
    "compaction 3",
    "put /app value",
    "put /app/open readable",
    "put /secret classified",
    "user add root:root-password",
    "user grant-role root root",
    "user add ann:ann-password",
    "role add app",
    "role grant-permission app read /app/ --prefix",
    "user grant-role ann app",
    "auth enable",
  ]) {
    await ctl(member, ...line.split(" "));
  }
  const { page, errors } = await open(member);
  for (const headers of [undefined, { Authorization: "expired.1" }]) {
    assert.equal((await page.request.get(`${member.url}/ui/state`, { headers })).status(), 401);
    assert.equal((await page.request.get(`${member.url}/ui/state?history`, { headers })).status(), 401);
  }
  await logIn(page, "ann", "wrong");
  await shows(page.getByRole("alert"), "invalid user ID or password");
  assert.equal(await page.locator("main").textContent(), "");

  await logIn(page, "ann", "ann-password");
  await shows(card(page, "Members"), "m1");
  await shows(card(page, "Leader"), "of shard 0");
  await shows(card(page, "Keys"), /in all shards; revision \d+ of shard 0/);
  await visit(page, "Usage");
  await shows(page.getByRole("alert"), "Usage needs a user with the role root");
  await page.goto(`${member.url}/ui#keys?prefix=/app/&key=/secret`);
  await shows(card(page, "History"), "Permission denied");
  await page.locator(".key-list").getByRole("link", { name: "/app/open" }).click();
  await shows(card(page, "History"), "readable");
  await visit(page, "Keys");
  await shows(card(page, "Keys"), /Your user may read only the prefix \/app\/\/app\/open$/);
  await search(page, "/secret");
  await shows(card(page, "Keys"), "None of these keys has this prefix");
  await shows(card(page, "History"), "Select a key");

  await page.getByRole("button", { name: "Log out" }).click();
  await logIn(page, "root", "root-password");
  await visit(page, "Keys");
  const keys = card(page, "Keys").getByRole("link");
  await shows(keys, "/secret");
  assert.deepEqual(await keys.allTextContents(), ["/a", "/app", "/app/open", "/secret"]);
  await keys.first().click();
  await shows(card(page, "History"), /new.*Older versions were compacted/);
  // The browser logs each response with an error status.
  assert.deepEqual(
    errors.filter((error) => !/status of 40[013]/.test(error)),
    [],
  );
}

/** @param {TestContext} t */
async function deadEnds(t) {
  const home = mkdtempSync(join(tmpdir(), "console-"));
  t.after(() => rmSync(home, { recursive: true }));
  writeFileSync(join(home, "key"), crypto.randomUUID());
  const [member] = await start(t, ["m1"], "--bcrypt-cost=4", `--auth-token=jwt,sign-method=HS256,priv-key=${home}/key`);
  assert(member);
  await Promise.all(Array.from({ length: 120 }, (_, at) => call(member, "kv/put", { key: btoa(`/k${1000 + at}`) })));
  for (const line of [
    "put /gone old",
    "compaction 122",
    "del /gone",
    "put /one readable",
    "user add root:secret",
    "user grant-role root root",
    "user add ann:secret",
    "role add one",
    "role grant-permission one read /one",
    "role grant-permission one readwrite /k1010 /k1012",
    "role grant-permission one read /k1011 /k1013",
    "role grant-permission one write /k1020",
    "user grant-role ann one",
    "auth enable",
  ]) {
    await ctl(member, ...line.split(" "));
  }
  const { page } = await open(member);
  t.after(() => page.close());
  /** Holds the next request to a path until the page shows a text, and then fails it. */
  const failWhile = (/** @type {string} */ path, /** @type {Locator} */ element, /** @type {string} */ text) =>
    page.route(`**/v3/${path}`, (route) => shows(element, text).then(() => route.abort()), { times: 1 });
  await failWhile("auth/authenticate", page.locator("#login"), "Logging in…");
  await logIn(page, "ann", "secret");
  await shows(page.getByRole("alert"), "The login failed");
  await logIn(page, "ann", "secret");
  await visit(page, "Keys");
  const listed = page.locator(".key-list a");
  await shows(listed, "/one");
  assert.deepEqual(await listed.allTextContents(), ["/k1010", "/k1011", "/k1012", "/one"]);
  await search(page, "/one");
  await shows(card(page, "History"), "readable");
  await shows(card(page, "Keys"), /the key \/one\/one$/);
  assert.equal(await page.getByRole("alert").count(), 0);

  await ctl(member, "--user=root:secret", "user", "add", "bob:secret");
  await search(page, "/k");
  await shows(page.getByRole("alert"), "Your login has ended");
  await logIn(page, "root", "secret");
  await shows(card(page, "Keys"), "More keys");
  await failWhile("kv/range", card(page, "Keys"), "Loading…");
  await page.getByRole("button", { name: "More keys" }).click();
  await page.getByRole("button", { name: "Try again" }).click();
  await shows(card(page, "Keys"), "/k1119");
  assert.equal(await card(page, "Keys").getByRole("link").count(), 120);

  await page.goto(`${member.url}/ui#keys?key=/gone`);
  await shows(card(page, "History"), /Deleted at revision.*old/);
  await page.goto(`${member.url}/ui#keys?key=/never`);
  await shows(card(page, "History"), "This key does not exist");
}

/** @param {TestContext} t */
async function keyHistory(t) {
  const [member] = await start(t, ["m1"], "--bcrypt-cost=4", "--shard-prefixes=/doc/");
  assert(member);
  const base64 = (/** @type {string | Buffer} */ bytes) => Buffer.from(bytes).toString("base64");
  /** @param {string} key @param {string | Buffer} value */
  const put = (key, value) => call(member, "kv/put", { key: btoa(key), value: base64(value) });
  const remove = (/** @type {string} */ key) => call(member, "kv/deleterange", { key: btoa(key) });
  const { page, errors } = await open(member);
  t.after(() => page.close());
  await page.setViewportSize({ width: 390, height: 800 });
  const [history, versions] = [card(page, "History"), page.getByRole("article")];
  const assertFits = async () => {
    const isWide = "[document.documentElement, ...document.querySelectorAll('.scroll, td, th')].some(";
    assert.equal(await page.evaluate(`${isWide}(it) => it.scrollWidth > it.clientWidth)`), false);
  };
  await visit(page, "Keys");

  await t.test("two versions of a large document differ visibly", async () => {
    const fields = Object.fromEntries(Array.from({ length: 700 }, (_, at) => [`field${at}`, at]));
    await put("/doc/a", JSON.stringify(fields));
    await put("/doc/a", JSON.stringify({ ...fields, field100: 7 }));
    await put("/doc/a", JSON.stringify({ ...fields, field100: 7, field600: MARKUP }));
    await search(page, "/doc/a");
    await shows(versions.nth(1).locator("ins"), "7");
    const changes = () => versions.first().locator("del, ins").allTextContents();
    assert.deepEqual(await changes(), ["600", `"${MARKUP}"`]);
    assert(String(await versions.first().locator(".changes").textContent()).length < 300);
    await versions.first().getByLabel("Changes since").selectOption("revision 2");
    assert.deepEqual(await changes(), ["100", "7", "600", `"${MARKUP}"`]);
    await assertFits();
  });

  await t.test("a difference rebuilds both values, also beyond the limit of its search", async () => {
    const failed = await page.evaluate(async (path) => {
      const { diff } = await import(path);
      let seed = 1;
      const random = (/** @type {number} */ below) => {
        seed = (seed * 48_271) % 2_147_483_647;
        return seed % below;
      };
      const words = ["a", "word", " ", "\n", "\0", "\xc3\xa9", "\xff"];
      const text = (/** @type {number} */ length) => Array.from({ length }, () => words[random(7)]).join("");
      const pairs = Array.from({ length: 2_000 }, () => [text(random(30)), text(random(30))]);
      pairs.push([`begin ${text(50_000)} end`, `begin ${text(40_000)} end`]);
      return pairs.find(([old, fresh]) => {
        const hunks = /** @type {Record<string, string>[]} */ (diff(old, fresh));
        const side = (/** @type {string} */ name) => hunks.map((hunk) => `${hunk.kept}${hunk[name]}`).join("");
        return side("removed") !== old || side("added") !== fresh;
      });
    }, "/ui/diff.js");
    assert.equal(failed, undefined);
  });

  await t.test("a key is followed across its deletions, and opens by its name", async () => {
    for (const value of ["first", "second"]) {
      await put("/doc/b", value);
      await remove("/doc/b");
    }
    await put("/doc/bb", "another key");
    await search(page, "/doc/b");
    await shows(history, /Deleted at revision 8.*second.*Deleted at revision 6.*first/);
    await put("/doc/b", "third");
    await page.reload();
    await shows(history, /Revision 10.*third.*Deleted at revision 8.*second.*Deleted at revision 6.*first/);

    await put("/gone", "old");
    await remove("/gone");
    await visit(page, "Usage");
    await card(page, "Size by prefix").getByRole("link", { name: "/gone" }).click();
    await shows(history, /Deleted at revision 3.*old/);
  });

  await t.test("a large value is cut between characters, and can be read and saved whole", async () => {
    const text = `${"a".repeat(63_999)}${"€".repeat(50_000)}end`;
    const value = Buffer.concat([Buffer.from(text), Buffer.of(0, 255)]);
    await put("/large", value);
    await search(page, "/large");
    await shows(history, "Show more");
    assert.equal(await history.locator("pre").textContent(), "a".repeat(63_999));
    await history.getByRole("button", { name: "Show more" }).click();
    assert.equal(await history.locator("pre").textContent(), `${text}\\x00\\xff`);
    const [download] = await Promise.all([page.waitForEvent("download"), history.getByText("Download").click()]);
    assert.equal(download.suggestedFilename(), "large-4.bin");
    assert(readFileSync(await download.path()).equals(value));
  });

  await t.test("the usage explains its sizes, and lists no key for a single sample", async () => {
    // A sample of a transaction stands for all its operations.
    for (let round = 0; round < 20; round++) {
      const reads = Array.from({ length: 20 }, (_, at) => {
        const success = [1, 2, 3, 4, 5].map((part) => ({
          request_range: { key: btoa(`/many/${round}-${at}-${part}`) },
        }));
        return call(member, "kv/txn", { success });
      });
      await Promise.all(reads);
    }
    await visit(page, "Usage");
    const sizes = card(page, "Size by prefix");
    await shows(sizes, "Stored is the size");
    const lines = await sizes
      .locator("th.number")
      .evaluateAll((cells) => cells.map((cell) => cell.getBoundingClientRect().top));
    assert.equal(new Set(lines).size, 1);
    await assertFits();
    await search(page, "/many/");
    await eventually(async () => {
      await call(member, "kv/range", { key: btoa(`/many/${crypto.randomUUID()}`) });
      assert.match(String(await card(page, "Busiest keys").textContent()), /No key stands out/);
    });
    assert.match(await ctl(member, "usage", "/many/"), /No key stands out/);
    await search(page, "/idle/");
    await shows(card(page, "Busiest keys"), "Too few requests");
    assert.deepEqual(errors, []);
  });

  await t.test("turning authentication on ends no login", async () => {
    for (const line of ["user add root:secret", "user grant-role root root", "auth enable"]) {
      await ctl(member, ...line.split(" "));
    }
    await shows(page.locator("#login-error"), "Authentication was turned on");
  });
}

/** @param {TestContext} t */
async function resumption(t) {
  const members = await start(t, ["m1", "m2", "m3"]);
  // The followers may win an election instead.
  const { leader, term } = await eventually(async () => {
    const { leader, follower, other } = await roles(members);
    const status = () => call(leader, "maintenance/status", {});
    const { raftTerm } = await status();
    for (const frozen of [follower, other]) frozen.process.kill("SIGSTOP");
    await eventually(async () => assert(!(await status()).leader));
    for (const frozen of [follower, other]) frozen.process.kill("SIGCONT");
    await call(leader, "kv/put", { key: btoa("k") });
    assert.equal((await status()).raftTerm, raftTerm);
    return { leader, term: raftTerm };
  });
  const { page } = await open(leader);
  t.after(() => page.close());
  await visit(page, "Timeouts");
  const elections = card(page, "Recent elections");
  await shows(elections, "First leader");
  assert.equal(await elections.getByRole("cell", { name: term, exact: true }).count(), 1);
}

/** @param {TestContext} t */
async function guards(t) {
  const metrics = `http://127.0.0.1:${await freePort()}`;
  const [on] = await start(t, ["on"], `--listen-metrics-urls=${metrics}`);
  const [off] = await start(t, ["off"], "--console=false");
  assert(on && off);
  const policy = (await fetch(`${on.url}/ui/`)).headers.get("content-security-policy");
  assert.match(String(policy), /^default-src 'none'; script-src 'self';/);
  const { page } = await open(on);
  await assert.rejects(page.evaluate("document.body.innerHTML = '<i>'"), /TrustedHTML/);
  assert.equal((await fetch(`${on.url}/ui/state`, { method: "POST" })).status, 405);
  assert.equal((await fetch(`${metrics}/metrics`)).status, 200);
  for (const path of ["/ui", "/ui/main.js", "/ui/state"]) {
    /** @type {number[]} */
    const statuses = await Promise.all([on.url, metrics, off.url].map(async (url) => (await fetch(url + path)).status));
    assert.deepEqual(statuses, [200, 404, 404], path);
  }
}
