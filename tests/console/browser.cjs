// Headless Chromium for the tests.

const { execFileSync } = require("node:child_process");
const { chromium } = require("playwright-core");

function launch() {
  const find = "command -v chromium || { echo 'chromium is missing: install it, or set CHROMIUM_BIN' >&2; exit 1; }";
  const executablePath = process.env.CHROMIUM_BIN ?? String(execFileSync("sh", ["-c", find])).trim();
  return chromium.launch({ executablePath, args: ["--disable-gpu", "--disable-quic"] });
}

module.exports = { launch };
