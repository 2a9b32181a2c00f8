// Checks that pages say what they omit, show nothing stale as current, and offer only what can work.
// The settings have the pid of `fairlead up --zones a,b --https ADDRESS`, whose certificate for shop.localhost expires soon.
const assert = require("node:assert/strict");
const { setTimeout: sleep } = require("node:timers/promises");
const {
  settings, workload, markup, phone, fairlead, json, signInLink, addUser, get, sendRequests, until, withBrowser, newPage, inspect, see, open, visit, act,
} = require("./browser.js");

const longName = "reconcile-the-nightly-invoices-of-all-shops";
const button = (page, name) => page.getByRole("button", { name, exact: true });
const logLines = (page) => page.getByRole("group", { name: "Log lines" });
const searchLogs = (page, text) => page.getByRole("searchbox", { name: "Search for text" }).fill(text);

async function setUp() {
  await Promise.all([
    fairlead("deploy", "shop", ...workload),
    fairlead("deploy", "spread", "--instances", "2", ...workload), // a zone can be evacuated only if another has instances
    fairlead("deploy", "mailer", "--pool", "--", "sh", "-c", "while sleep 1; do curl -so /dev/null http://shop; done"),
    fairlead("job", "deploy", longName, "--tasks", "2", "--max-retries", "0", "--schedule", "0 0 29 2 *", "--",
      "sh", "-c", "echo opening ledger $FAIRLEAD_TASK_INDEX; seq 300; test $FAIRLEAD_TASK_INDEX != 1"),
  ]);
  await fairlead("job", "run", longName, "--no-wait");
}

async function logsOfACrash(page) {
  const [{ id, address }] = (await json("status", "shop")).instances;
  await get(`http://${address}/crash`, "shop");
  await until("the instance is replaced", async () => (await json("status", "shop")).instances.some((i) => i.id !== id && i.state === "live"));
  await open(page, "services/shop/logs");
  await searchLogs(page, "OUT OF (memory");
  await see(logLines(page), "out of (memory)");
  await inspect(page, "log-search");
  await searchLogs(page, "/^frame \\d+$/");
  await see(page, "Only the newest lines are shown", "frame 1499");
  await searchLogs(page, "/(/");
  await see(page, "Invalid pattern");
  await searchLogs(page, markup);
  await see(page, "No line matches");

  await searchLogs(page, "out of");
  await logLines(page).getByRole("link").click();
  await see(page, "Its process exited", "exit status 7", "frame 1499");
  assert.ok(page.url().endsWith(id));
  await inspect(page, "crashed-instance");
}

async function logsOfAFailedTask(page) {
  await visit(page, "jobs", "long-job-name", "failed");
  await visit(page, "jobs/" + longName, "job-schedule", /next run in \d+ d, at \d{4}-0[23]-\d\d/);
  await searchLogs(page, "ledger");
  await see(logLines(page), "opening ledger 0", "opening ledger 1");
  await page.getByRole("group", { name: "Runs" }).getByRole("link").click();
  await see(page, "Earlier lines are not shown");
  await page.getByRole("group", { name: "Tasks" }).getByRole("link", { name: "task 1" }).click();
  await see(logLines(page), "opening ledger 1");
  assert.doesNotMatch(await logLines(page).innerText(), /task 0/);
  await inspect(page, "failed-task");
}

async function concurrentEdit(page) {
  async function stored() {
    const { health } = (await json("get", "shop", "--settings")).service;
    return Object.fromEntries(Object.entries(health).filter(([, value]) => value !== null && value.length !== 0));
  }
  await open(page, "services/shop/contract");
  await page.getByLabel("Healthy for").fill("40");
  await fairlead("set", "shop", "health.staleAfter=77");
  await button(page, "Apply").click();
  const dialog = page.getByRole("dialog");
  await button(dialog, "Apply").click();
  await dialog.locator("[data-reason=StaleVersion]").waitFor();
  assert.deepEqual(await stored(), { staleAfter: 77 });
  await button(dialog, "Cancel").click();
  await see(page, "since you began to edit", /Stale after: \d+ → 77/);
  await inspect(page, "contract-conflict");
  await button(page, "Make my edits on the new version").click();
  await act(page, "Apply", "Apply");
  assert.deepEqual(await stored(), { staleAfter: 77, recoveryPeriod: 40 });
}

async function wholeSystem(page) {
  const stop = sendRequests("shop");
  await open(page, "calls");
  const map = page.getByRole("group", { name: "Map of calls" });
  await see(map, "gateways", "mailer", "shop");
  await inspect(page, "map");
  stop();
  await map.getByRole("link", { name: "shop" }).click();
  await page.getByRole("heading", { level: 1, name: "shop" }).waitFor();

  await visit(page, "infrastructure/certificates", "certificates", "shop.localhost", "expiring", "Replace its files", "signs");
  await visit(page, "infrastructure", "host-usage", "Memory used", "reserved");
  const { host, slot } = (await json("status", "shop")).instances.find((i) => i.state === "live");
  for (const [name, kind] of [[longName + "-00001", "run"], ["shop-00001", "release"], [host, "host"]]) {
    await page.getByRole("button", { name: /^Search/ }).first().click();
    await page.getByRole("dialog").getByRole("textbox").fill(name);
    await page.getByRole("dialog").getByRole("link", { name: `${name} ${kind}` }).click();
    await page.getByRole("heading", { level: 1, name }).waitFor();
  }
  await page.getByRole("row", { name: new RegExp(`${slot} shop live .* MiB`) }).waitFor();
  await see(page.locator(".stat", { hasText: "Memory used" }).locator("strong"), /^\d+ MiB$/);
  await inspect(page, "host");
}

async function evacuationOnAPhone(page) {
  const { zone } = (await json("status", "shop")).instances.find((i) => i.state === "live");
  await fairlead("region", "failover", "start", "--zone", zone, "--reason", "maintenance", "--no-wait");
  const original = page.viewportSize();
  await page.setViewportSize(phone);
  await visit(page, "regions", "last-resort");
  await see(page.getByRole("group", { name: "Evacuations" }), /as a last resort: .*shop/);
  await page.setViewportSize(original);
  await fairlead("region", "failover", "restore", "--zone", zone, "--steps", "50", "--step-interval", "1s", "--force", "--no-wait");
  await act(page, "Confirm shift-back to zone " + zone, "Confirm");
}

async function revisions(page) {
  await assert.rejects(fairlead("deploy", "shop", "--ready-timeout", "5s", "--", "sh", "-c", "exit 3"));
  await open(page, "services/shop");
  await button(page, "Retry").waitFor();
  assert.equal(await button(page, "Roll back").count(), 0, "only a failed revision is left to roll back to");

  for (const n of [3, 4, 5, 6]) await fairlead("deploy", "shop", "--env", "BANNER=" + n, "--no-auto-rollback", ...workload);
  await fairlead("traffic", "shop", "shop-00001=50", "shop-00006=50");
  const color = (name) => page.getByRole("row", { name: new RegExp(name + ".* 50%") }).locator(".swatch").evaluate((e) => getComputedStyle(e).backgroundColor);
  assert.notEqual(await color("shop-00001"), await color("shop-00006"));
  await fairlead("traffic", "shop", "LATEST=100");
  await page.getByRole("row", { name: /shop-00006.*100%/ }).waitFor();

  const command = await act(page, "Roll back", "Roll back", async (dialog) => {
    await see(dialog, /served until [\d :-]+ UTC/);
    assert.equal(await dialog.getByRole("option", { name: "shop-00002" }).count(), 0);
    await dialog.getByRole("combobox").selectOption("shop-00003");
    await see(dialog, "All traffic moves to shop-00003");
  });
  assert.equal(command, "fairlead rollback shop --to shop-00003");
  await page.getByRole("row", { name: /shop-00003.*100%/ }).waitFor();
}

async function scopedUser(browser) {
  const sam = await addUser("sam", "--role", "viewer", "--service", "shop");
  const page = await newPage(browser, await signInLink(sam));
  await visit(page, "services/shop", "hidden-callers", "It has callers that your roles do not cover");
  await visit(page, "calls", "hidden-calls", "that your roles do not cover are not shown");

  let calls = 0;
  page.on("request", (r) => r.url().endsWith("/ListHosts") && calls++);
  await open(page, "infrastructure");
  await page.locator("[data-reason=PermissionDenied]").waitFor();
  await page.getByRole("button", { name: /^Search/ }).click();
  await page.getByRole("dialog").getByRole("link", { name: "shop" }).waitFor();
  await page.keyboard.press("Escape");
  for (let polls = 0; polls < 8; polls++) await page.waitForResponse(/GetInfo$/);
  assert.equal(calls, 1, "a call that was denied is not repeated");

  await fairlead("set", "user/sam", "grants=[{role: viewer}, {role: deployer, services: [mail*]}]");
  await open(page, "services/mailer");
  await act(page, "Scale", "Scale", (dialog) => dialog.getByLabel("Instances").fill("0"));
  const answered = page.waitForResponse((r) => r.url().endsWith("/ListPermissions") && r.request().postData().includes("shop"));
  await open(page, "services/shop");
  await answered;
  await see(page, "Revisions");
  assert.ok(await button(page, "Scale").isDisabled());
  await page.context().close();
}

async function auditFilters(page) {
  await open(page, "audit");
  await page.getByRole("searchbox").fill("SAM scale");
  const records = page.getByRole("group", { name: "Audit records" }).locator("tbody tr");
  await until("one record is left", async () => (await records.count()) === 1);
  await see(records, "ScaleService", "mailer");
  await page.getByLabel("Before").fill("2020-01-01T00:00");
  await see(page, "There are no matching records");
  await page.getByLabel("Before").fill("");
  await see(records, "ScaleService");
  await page.getByLabel("From").fill("2999-01-01T00:00");
  await see(page, "There are no matching records");
}

async function trafficThatHasStopped(page) {
  const stop = sendRequests("shop");
  await open(page, "services/shop");
  const rates = () => page.locator("figure", { hasText: "Requests per second" }).locator(".u-series:not(:first-child) .u-value").allInnerTexts();
  const showsRequests = async () => (await rates()).some((rate) => parseFloat(rate) > 0);
  await until("the legend shows a rate", showsRequests);
  stop();
  await until("the legend shows no rate", async () => (await rates()).length > 0 && !(await showsRequests()));
}

async function scaleToZero(page) {
  await open(page, "services/spread");
  await act(page, "Scale", "Scale", (dialog) => dialog.getByLabel("Instances").fill("0"));
  await see(page, "No instances run until it is scaled up");
}

async function shutdown(page) {
  await visit(page, "services/shop", "before-shutdown", "Revisions");
  get(`http://${settings.gateway}/slow`, "shop.localhost");
  await until("the request has arrived", async () => (await fairlead("logs", "shop")).includes("slow request"));
  process.kill(settings.pid, "SIGTERM");
  await see(page, /This page's data is \d+.* old/, "Revisions");
  await sleep(5000); // every query is repeated
  await see(page, /This page's data is \d+.* old/, "Revisions");
}

withBrowser(async (browser) => {
  await setUp();
  const page = await newPage(browser, await signInLink());
  for (const step of [logsOfACrash, logsOfAFailedTask, concurrentEdit, wholeSystem, evacuationOnAPhone, revisions]) await step(page);
  await scopedUser(browser);
  for (const step of [auditFilters, trafficThatHasStopped, scaleToZero, shutdown]) await step(page);
});
