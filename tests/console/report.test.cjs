// The reports of a benchmark in headless Chromium: on a phone, on a desktop, and by keyboard.

const assert = require("node:assert/strict");
const { execFileSync } = require("node:child_process");
const { mkdtempSync, readFileSync, rmSync, writeFileSync } = require("node:fs");
const { tmpdir } = require("node:os");
const { join } = require("node:path");
const { test } = require("node:test");
const { launch } = require("./browser.cjs");

const PROGRAM = process.env.KONTIKI_LOAD_BIN ?? join(__dirname, "../../target/debug/kontiki-load");
const RESULT = join(__dirname, "../../tools/load/tests/results/benchmark.json");

test("the report of a benchmark", async (t) => {
  const home = mkdtempSync(join(tmpdir(), "report-"));
  t.after(() => rmSync(home, { recursive: true }));
  execFileSync(PROGRAM, ["report", RESULT, "--out", home]);
  const browser = await launch();
  t.after(() => browser.close());
  const page = await browser.newPage({ viewport: { width: 390, height: 800 } });
  await page.goto(`file://${home}/report.html`);

  await t.test("has the verdict, at most eight sections, and one about failovers", async () => {
    assert.match(await page.locator("section").first().innerText(), /floor of.*worst loss of one member/s);
    assert((await page.locator("section h2").count()) <= 8);
    assert.deepEqual(await page.locator("h2", { hasText: "Failover" }).allTextContents(), ["Failover"]);
    assert.equal(await page.locator("details[open]").count(), 0);
  });

  const cut = (/** @type {string} */ selector) =>
    page
      .locator(selector)
      .evaluateAll((all) =>
        all.filter((it) => it.scrollWidth > it.clientWidth + 1).map((it) => it.outerHTML.slice(0, 200)),
      );

  await t.test("hides no figure and no bar at 390 px", async () => {
    assert.deepEqual(await cut("html, section :is(.wide, [role=img])"), []);
    await page.locator("details").evaluateAll((all) => all.map((it) => it.toggleAttribute("open")));
    assert.deepEqual(await cut("html, .wide, pre, .bar"), []);
    const heading = await page
      .locator(".many td.number")
      .first()
      .evaluate((it) => getComputedStyle(it, "::before").content);
    assert.equal(heading, '"put p50"');
  });

  await t.test("is read from top to bottom by keyboard, which opens each folded section", async () => {
    await page.reload();
    await page.setViewportSize({ width: 800, height: 800 });
    const focus = page.locator(":focus");
    for (let top = 0; (await page.locator("details:not([open])").count()) > 0;) {
      await page.keyboard.press("Tab");
      const now = await focus.evaluate((it) => ({
        top: it.getBoundingClientRect().top + scrollY,
        isFold: it.matches("summary"),
        outline: getComputedStyle(it).outlineStyle,
      }));
      assert(now.top > top && now.outline !== "none", JSON.stringify(now));
      top = now.top;
      if (now.isFold) await page.keyboard.press("Enter");
    }
  });

  for (const name of ["run", "benchmark-workload"]) {
    await t.test(`${name} fits 390 and 1,280 px with a long prefix, and fills its rows of charts`, async () => {
      const result = readFileSync(join(RESULT, `../${name}.json`), "utf8");
      assert(result.includes("/registry/pods/"));
      writeFileSync(join(home, "long.json"), result.replaceAll("/registry/pods/", `/${"policybindings".repeat(12)}/`));
      execFileSync(PROGRAM, ["report", join(home, "long.json"), "--html", join(home, "long.html")]);
      await page.goto(`file://${home}/long.html`);
      await page.locator("details").evaluateAll((all) => all.map((it) => it.toggleAttribute("open")));
      for (const width of [390, 1280]) {
        await page.setViewportSize({ width, height: 800 });
        assert.deepEqual(await cut("html, section, details, dl, .legend, figcaption"), []);
        const sideBySide = await page
          .locator(".half + .half:nth-of-type(2)")
          .evaluateAll((all) => all.map((it) => it.getBoundingClientRect().left > innerWidth / 3));
        assert.deepEqual(new Set(sideBySide), new Set([width === 1280]));
      }
    });
  }
});
