// Finds out, by following links alone, what happened the day before. See TestConsole_NextDayInChromium.
const assert = require("node:assert/strict");
const { desktop, phone, signInLink, withBrowser, newPage, inspect, see } = require("./browser.js");

const tomorrow = Date.now() + 24 * 3600 * 1000;

async function openRelease(page, title) {
  await page.getByRole("navigation", { name: "Sections" }).getByRole("link", { name: "Releases" }).click();
  await page.getByRole("link", { name: title }).click();
  await page.getByRole("heading", { level: 1, name: title }).waitFor();
  return page.getByRole("region", { name: "Verdict" });
}

async function readTheNight(page, check) {
  await page.getByRole("link", { name: "Releases" }).click();
  const row = (name) => page.getByRole("row", { name });
  await see(row("deploy of shop-00001"), "done", "ann");
  await see(row("deploy of shop-00002"), "failed", "bob");
  await see(row("deploy of mail-00002"), "failed", "ann");
  await check("releases");

  let verdict = await openRelease(page, "deploy of shop-00002");
  await see(verdict, "It failed", "GET /cart", "500", "Effect on clients", "shop-00001 (100%)");
  await see(page, "By bob", /\d\d:\d\d:\d\d GMT\+9/);
  await see(page.getByRole("group", { name: "What changed" }), "BROKEN_PATH");
  await see(page.getByRole("group", { name: "Last output" }), "no table named carts");
  await page.getByRole("searchbox").fill("LISTENING");
  const lines = page.getByRole("group", { name: "Log lines" });
  await see(page, "1 line.");
  assert.match(await lines.innerText(), /^\d\d-\d\d \d\d:\d\d:\d\d (shop-)?00002\/\w+ listening;\s*$/, "only that revision's line, with its date");
  await check("release-refused");

  verdict = await openRelease(page, "deploy of search-00002");
  await see(verdict, "It failed", "GET /find", "500", /search-00001 answered \d+ failed requests? instead/, "by automatic rollback", "search-00001 (100%)");
  assert.doesNotMatch(await verdict.innerText(), /shoes/, "queries are not recorded");
  await check("release-rolled-back");

  verdict = await openRelease(page, "deploy of mail-00002");
  await see(verdict, "It failed", "mail-00001 (100%)");
  await see(page.getByRole("group", { name: "Last output" }), "cannot read smtp.conf");
  await see(lines, "cannot read smtp.conf", "exit status 3");
  await check("release-crashed");

  await page.getByRole("link", { name: "Audit log" }).click();
  await page.getByRole("searchbox").fill("bob depl");
  await page.getByRole("link", { name: "deploy of mail-00002" }).waitFor({ state: "detached" });
  await page.getByRole("link", { name: "deploy of shop-00002" }).waitFor();
  await check("audit-search");
}

withBrowser(async (browser) => {
  for (const viewport of [phone, desktop]) {
    const page = await newPage(browser, await signInLink(), { viewport, time: tomorrow, timezoneId: "Asia/Tokyo" });
    await readTheNight(page, (name) => viewport === desktop && inspect(page, name)); // which checks both widths
    await page.context().close();
  }
});
