// Looks at a service's requests and history after a restart. See TestConsole_RequestsInChromium.
const assert = require("node:assert/strict");
const { fairlead, markup, signInLink, addUser, sendRequests, withBrowser, newPage, inspect, see, open, visit } = require("./browser.js");

const table = (page, name) => page.getByRole("group", { name, exact: true });
const chart = (page, name) => page.locator("figure", { hasText: name }).locator("canvas").waitFor();

async function history(page) {
  await open(page, "services/shop");
  await page.getByRole("navigation", { name: "Service" }).getByRole("link", { name: "History" }).click();
  await see(table(page, "Failed requests"), "GET /checkout/*", "500", "shop-00001"); // from before the restart
  await see(table(page, "Changes"), "deploy of shop-00001", "done");
  for (const name of ["Requests per second", "Errors", "Latency", "CPU cores", "Memory"]) await chart(page, name);
  assert.equal(await page.getByText("shop-00007").count(), 0);
  await inspect(page, "history-hour");

  await page.getByLabel("Range").selectOption("Last week");
  await see(table(page, "Failed requests"), "POST /cart/*/items", "502", "GET /checkout/*");
  await see(table(page, "Changes"), "deploy of shop-00007", "failed");
  await see(page, "Each point covers 30 min");
  await inspect(page, "history-week");

  const times = [];
  for (let i = 0; i < 5; i++) {
    await page.reload();
    const drawn = await page.waitForFunction(() => document.querySelectorAll(".history canvas").length === 5 && performance.now(), null, { polling: "raf" });
    times.push(Math.round(await drawn.jsonValue()));
  }
  console.log("milliseconds from a navigation to the frame with a week's five charts:", times.join(", "));

  await visit(page, "services/shop/releases/1", "release-failures", "GET /checkout/*");
  await open(page, "infrastructure");
  await page.getByRole("group", { name: "Hosts" }).getByRole("link").first().click();
  await chart(page, "Free disk");
  await inspect(page, "host-history");
  await open(page, "backups");
  await chart(page, "Size");
  await inspect(page, "volume-history");
}

async function liveRequests(browser, page) {
  await visit(page, "services/shop/requests", "requests-empty", "No request ended");
  await fairlead("deploy", "mailer", "--pool", "--", "sh", "-c", "while sleep 0.2; do curl -so /dev/null http://shop/customers/77; done");
  sendRequests("shop", "/orders/1234?token=hunter2");
  sendRequests("shop", "/search/" + encodeURIComponent(markup));
  await see(table(page, "Requests by path"), "GET /orders/*", "GET /search/*", "GET /customers/*");
  await see(table(page, "Requests by caller"), "service/mailer", "gateway/");
  await see(table(page, "Recent failures"), "500", "shop-00001");
  assert.doesNotMatch(await page.locator("main").innerText(), /hunter2|onerror/);
  await inspect(page, "requests");

  await table(page, "Requests by caller").getByRole("link", { name: "service/mailer" }).click();
  await page.getByLabel("Status").selectOption("5xx");
  await see(table(page, "Requests by path"), "100%");
  assert.deepEqual(await table(page, "Requests by path").locator("code").allInnerTexts(), ["GET /customers/*"]);
  await inspect(page, "requests-filtered");

  const scoped = await newPage(browser, await signInLink(await addUser("sam", "--role", "viewer", "--service", "shop")));
  await open(scoped, "services/shop/requests");
  await see(table(scoped, "Requests by caller"), "other callers", "gateway/");
  assert.doesNotMatch(await scoped.locator("main").innerText(), /mailer/);
}

withBrowser(async (browser) => {
  const page = await newPage(browser, await signInLink());
  await history(page);
  await liveRequests(browser, page);
});
