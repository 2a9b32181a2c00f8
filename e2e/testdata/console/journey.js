// Uses the console of a running `fairlead up --zones a,b,c` in Chromium, as an operator would in an incident.
// Usage: browser-node journey.js FAIRLEAD GATEWAY API PID
// If $SCREENSHOTS names a directory, each page is saved there at desktop and phone widths.
const assert = require("node:assert/strict");
const http = require("node:http");
const path = require("node:path");
const { execFile, execFileSync } = require("node:child_process");
const { promisify } = require("node:util");
const { setTimeout: sleep } = require("node:timers/promises");
const { chromium } = require("playwright-core");
const axe = require("axe-core");

const [binary, gateway, api, serverPID] = process.argv.slice(2);
const workload = ["--", "python3", path.join(__dirname, "workload.py")];
const markup = `<img src=x onerror="document.title='injected'"><b id="injected">'`;
const problems = [];

const run = async (env, ...args) => (await promisify(execFile)(binary, args, { env: { ...process.env, ...env } })).stdout.trim();
const fairlead = (...args) => run({}, ...args);
const json = async (...args) => JSON.parse(await fairlead("-o", "json", ...args));

const get = (url, host) => new Promise((resolve) => http.get(url, { headers: { host } }, (r) => r.resume().on("end", resolve)).on("error", resolve));

async function sendRequests(service) {
  for (;;) await Promise.all([get(`http://${gateway}/`, service + ".localhost"), sleep(15)]);
}

async function newPage(browser, link) {
  const page = await (await browser.newContext({ viewport: { width: 1280, height: 800 } })).newPage();
  page.setDefaultTimeout(180_000);
  page.on("pageerror", (error) => problems.push(`${page.url()}: ${error.stack}`));
  page.on("console", (m) => m.type() === "error" && !m.text().startsWith("Failed to load resource") && problems.push(`${page.url()}: ${m.text()}`));
  page.on("request", (r) => r.url().startsWith(link.split("#")[0]) || problems.push("request to " + r.url()));
  await page.goto(link);
  return page;
}

// inspect checks the current page at both widths and in both themes.
async function inspect(page, name) {
  console.log("page", name);
  await page.locator("h1").waitFor();
  await page.locator("[aria-busy]").first().waitFor({ state: "detached" });
  assert.equal(await page.locator("#injected, main img[src=x]").count(), 0, "markup was rendered");
  assert.doesNotMatch(await page.locator("body").innerText(), /undefined|NaN|\[object|This page failed/);
  await page.evaluate(`window.axe || void function () { ${axe.source} }()`);
  for (const [device, width, colorScheme] of [["phone", 390, "dark"], ["desktop", 1280, "light"]]) {
    await page.setViewportSize({ width, height: 800 });
    await page.emulateMedia({ colorScheme });
    await page.locator(`html[data-theme=${colorScheme}]`).waitFor({ state: "attached" });
    if (await page.evaluate(() => document.documentElement.scrollWidth > innerWidth)) problems.push(`${name} is wider than a ${device}`);
    for (const v of await page.evaluate(async () => (await window.axe.run({ resultTypes: ["violations"] })).violations)) {
      problems.push(`${name}, ${device}: ${v.id}: ${v.nodes[0].html} ${v.nodes[0].failureSummary}`);
    }
    if (process.env.SCREENSHOTS) await page.screenshot({ path: `${process.env.SCREENSHOTS}/${name}-${device}.png`, fullPage: true });
  }
}

async function visit(page, route, name, ...expectedTexts) {
  await page.goto(page.url().split("#")[0] + "#/" + route);
  for (const text of expectedTexts) await page.locator("main").getByText(text).locator("visible=true").first().waitFor();
  await inspect(page, name);
}

// act confirms an action, and returns the command that its dialog showed.
async function act(page, button, verb, fill = async () => {}) {
  await page.getByRole("button", { name: button, exact: true }).click();
  const dialog = page.getByRole("dialog");
  await fill(dialog);
  await inspect(page, "action-" + verb.toLowerCase().replace(" ", "-"));
  const command = await dialog.locator(".command").innerText();
  await dialog.getByRole("button", { name: verb }).click();
  await dialog.waitFor({ state: "detached" });
  // The CLI must accept the command's flags. With --help, it does nothing else.
  execFileSync("sh", ["-c", command.replace(/^fairlead (.*)/, '"$0" $1 --help'), binary]);
  return command;
}

async function emptyCluster(page) {
  await visit(page, "", "empty-services", "There are no services yet");
  await visit(page, "jobs", "empty-jobs", "There are no jobs yet");
  await visit(page, "infrastructure/sources", "empty-sources", "There are no sources");
  await visit(page, "infrastructure/sinks", "empty-sinks", "There are no sinks");
  await visit(page, "backups", "empty-backups", "No backup is scheduled", "There are no volumes", "There are no backups yet");
  await visit(page, "regions", "empty-regions", "Nothing is evacuated", "no peers");
  await visit(page, "services/" + encodeURIComponent(markup), "unknown-service");
  assert.equal(await page.locator("main [role=alert][data-reason]").count(), 1);
}

async function healthyCluster(page) {
  await visit(page, "", "before-deploy");
  await fairlead("deploy", "shop", "--instances", "4", ...workload);
  await page.getByRole("link", { name: "shop" }).waitFor(); // without a reload
  sendRequests("shop");
  sendRequests("shop");
  await Promise.all([
    fairlead("deploy", "shop", "--env", "BANNER=" + markup, "--no-auto-rollback"),
    fairlead("deploy", "mailer", "--pool", "--", "sh", "-c", "while sleep 1; do curl -so /dev/null http://shop; done"),
    fairlead("set", "billing", "endpoints=127.0.0.1:9", "health.profile.outcomes=true"),
    fairlead("job", "deploy", "report", "--tasks", "3", "--max-retries", "0", "--schedule", "0 0 29 2 *", "--", "sh", "-c", "echo done; test $FAIRLEAD_TASK_INDEX != 1"),
  ]);
  await fairlead("job", "run", "report", "--no-wait");
  await page.getByText(/^\d\d+\/s$/).waitFor();
  await visit(page, "", "services", "mailer", "billing");
  await visit(page, "services/shop", "service", "Requests per second", "eligible", "used by all instances; no limit", "service/mailer");
  await visit(page, "services/mailer", "callees", "Callees");
  await page.getByRole("group", { name: "Callees" }).getByRole("link", { name: "shop" }).waitFor();
  await visit(page, "services/shop/instances", "instances", "serving");
  await visit(page, "services/shop/logs", "logs", markup, "shop-00002/");
  await visit(page, "services/shop/events", "events", "shop-00002", "Outcome");
  await visit(page, "services/shop/clients", "clients", "gateway/gw", "withdrawal");
  await visit(page, "services/mailer/instances", "pool", "live");
  await visit(page, "services/billing", "static-service", "not deployed by Fairlead");
  await visit(page, "infrastructure", "hosts", "host-b");
  await visit(page, "infrastructure/gateways", "gateways", gateway);
  await visit(page, "infrastructure/probers", "probers", "prober-b");
  await fairlead("set", "sink/edge", "service=billing", "haproxy.address=127.0.0.1:9", "haproxy.backend=billing", "--no-wait");
  await visit(page, "infrastructure/sinks", "sinks", "edge", "billing", "failing");
  await fairlead("delete", "sink/edge", "--orphan");
  await visit(page, "jobs", "jobs", "failed");
  await visit(page, "jobs/report", "job", "2 / 3");
  await page.locator("tbody a").first().click();
  await page.locator(".log").getByText("done").first().waitFor();
  await inspect(page, "run");
}

// incident finds a failing instance with the keyboard and links, reads the cause, and rolls back.
async function incident(page) {
  const victim = (await json("instances", "shop")).instances.find((i) => i.revision === "shop-00002");
  await get(`http://${victim.address}/break`, "shop");
  await visit(page, "", "incident-services", "1 degraded");
  await page.keyboard.press("/");
  await page.getByRole("dialog").getByRole("link", { name: "shop" }).waitFor();
  await page.keyboard.type("sho");
  await inspect(page, "search");
  await page.keyboard.press("Enter");
  const link = page.locator("section", { hasText: "Instances that need attention" }).getByRole("link", { name: victim.slot });
  await link.waitFor();
  await inspect(page, "incident-service");
  const servicePage = page.url();
  await page.goto(`${servicePage}/instances?q=${victim.slot}`);
  await page.getByRole("group", { name: "Instances" }).getByRole("link", { name: victim.slot }).waitFor();
  await page.goto(servicePage);
  await link.click();
  await page.locator("[data-rule=failing-requests]").waitFor();
  await page.locator("figure", { hasText: "Request outcomes" }).locator("canvas").waitFor();
  await inspect(page, "incident-instance");
  const instancePage = page.url();

  await visit(page, "services/shop/contract", "contract", "Select Replay");
  await page.getByLabel("Least weight on errors").fill("20");
  await page.getByRole("button", { name: "Replay" }).click();
  await page.getByRole("row", { name: "avoided " + victim.id }).first().waitFor();
  await inspect(page, "contract-replay");
  await page.getByRole("button", { name: "Reset" }).click();
  await page.getByLabel("Healthy for").fill("40");
  await act(page, "Apply", "Apply");
  assert.equal((await json("get", "shop", "--settings")).serviceStatus.health.recoveryPeriod, 40);

  await page.goto(instancePage);
  await act(page, "Take out of rotation", "Take out", (dialog) => dialog.getByLabel("Reason").fill(markup));
  await page.locator("[data-rule=operator-ejected]").waitFor();
  assert.equal((await json("get", "overrides")).overrides[0].reason, markup);
  await act(page, "End", "End override");

  await page.getByRole("link", { name: "shop", exact: true }).click();
  await page.getByRole("button", { name: "Roll back" }).click();
  await page.getByRole("dialog").waitFor();
  await page.keyboard.press("Enter"); // the safe choice has the focus
  await page.getByRole("dialog").waitFor({ state: "detached" });
  assert.equal((await json("status", "shop")).traffic[0].revision, "shop-00002");
  assert.equal(await act(page, "Roll back", "Roll back"), "fairlead rollback shop --to shop-00001");
  await page.getByRole("row", { name: /shop-00001.*100%/ }).waitFor();
  await visit(page, "audit", "audit", "RollbackService", "CreateConsoleLink", "done");
  assert.match(await fairlead("cluster", "audit", "list", "--changes"), /^shop, generation \d+, .*: rollback/m);
}

async function otherActions(page) {
  await fairlead("deploy", "flaky", "--pool", "--", "sh", "-c", "echo giving up; sleep 5; exit 1");
  await fairlead("deploy", "shop", "--env", "BANNER=canary", "--canary", "25,50", "--step-duration", "1h", "--no-wait");
  await visit(page, "services/shop", "canary", "has 25% of the traffic", "baseline");
  await act(page, "Promote", "Promote");
  await page.getByText("has 50% of the traffic").waitFor();
  await act(page, "Abort", "Abort");
  await page.getByRole("row", { name: /shop-00001.*100%/ }).waitFor();
  await act(page, "Scale", "Scale", (dialog) => dialog.getByLabel("Instances").fill("3"));
  await page.getByText("3 of 3 instances healthy").waitFor();

  await assert.rejects(fairlead("deploy", "shop", "--ready-timeout", "5s", "--", "sh", "-c", "exit 3"));
  await visit(page, "services/shop", "failed-release", "deploy a fix");
  assert.equal(await act(page, "Retry", "Retry"), "fairlead retry shop");
  await page.getByText("is in progress").waitFor();
  await page.getByText("deploy a fix").waitFor();
  assert.equal(await act(page, "Discard release", "Discard"), "fairlead abort shop");
  await page.getByText("deploy a fix").waitFor({ state: "detached" });

  await fairlead("region", "failover", "start", "--zone", "a", "--reason", markup, "--no-wait");
  await fairlead("region", "failover", "restore", "--zone", "a", "--steps", "50", "--step-interval", "1s", "--force", "--no-wait");
  await visit(page, "regions", "regions", "Confirm shift-back", markup);
  await act(page, "Confirm shift-back to zone a", "Confirm");
  await page.getByText("Nothing is evacuated").waitFor();

  await visit(page, "", "suggestion", "keep exiting");
  await page.getByRole("row", { name: "CrashLoop" }).getByRole("link", { name: "Logs" }).click();
  await page.locator(".log").getByText("giving up").first().waitFor();
  await fairlead("scale", "flaky", "0");
  await visit(page, "", "stopped", "1 stopped");
  await fairlead("delete", "flaky");

  await fairlead("deploy", "unready", "--readiness-probe", "exec.command=false", "--no-wait", ...workload);
  await visit(page, "services/unready", "failing-probe", "No revision has traffic", "readiness probe failed");
  await fairlead("delete", "unready");
}

async function application(page) {
  const container = (command, limits) => ({ containers: [{ command, resources: { limits } }] });
  const manifest = (kind, name, template) => JSON.stringify({
    apiVersion: "fairlead.dev/v1", kind, metadata: { name }, spec: { template }, fairlead: { application: "wiki" },
  });
  execFileSync(binary, ["apply", "-f", "-"], { input: [
    manifest("Service", "wiki-web", { spec: container(workload.slice(1), { memory: "256Mi" }) }),
    manifest("WorkerPool", "wiki-worker", { spec: container(["sleep", "3600"]) }),
    manifest("Job", "wiki-backup", { spec: { template: { spec: container(["true"]) } } }),
  ].join("\n---\n") });
  await visit(page, "", "application", "1 service, 1 pool, 1 job", "Other services");
  const table = page.getByRole("group", { name: "Application wiki" });
  await table.getByRole("row", { name: /wiki-web.* \d+ MiB limit 256 MiB each/ }).waitFor();
  await table.getByRole("row", { name: /wiki-backup.*not run yet/ }).waitFor();
  await visit(page, "services/wiki-web/instances", "application-instances", /\d+% of 256 MiB/);
  await page.getByRole("link", { name: "wiki", exact: true }).click();
  await table.waitFor();
  assert.equal(await page.getByRole("group", { name: "Services" }).count(), 0);
}

async function viewer(browser) {
  const env = { FAIRLEAD_API: api, FAIRLEAD_TOKEN: await fairlead("auth", "add-user", "guest", "--role", "viewer", "--service", "shop", "--quiet") };
  const page = await newPage(browser, await run(env, "cluster", "console", "--print-url"));
  await page.getByRole("link", { name: "shop" }).first().waitFor();
  assert.equal(await page.getByRole("link", { name: "mailer" }).count(), 0);
  await visit(page, "jobs", "viewer-jobs", "Your roles cover no jobs");
  await visit(page, "services/shop", "viewer-service", "Revisions");
  const scale = page.getByRole("button", { name: "Scale" });
  assert.ok(await scale.isDisabled());
  await scale.evaluate((button) => ((button.disabled = false), button.click()));
  await page.getByRole("dialog").getByRole("button", { name: "Scale" }).click();
  await page.getByRole("dialog").locator("[data-reason=PermissionDenied]").waitFor();
  await fairlead("delete", "user/guest");
  await page.getByRole("heading", { name: "Sign in" }).waitFor();
  await page.close();
}

async function outage(page) {
  await visit(page, "services/shop", "before-outage", "Revisions");
  process.kill(serverPID, "SIGSTOP");
  try {
    await page.getByText(/This page's data is \d+.* old/).waitFor();
    await page.getByText("3 of 3 instances healthy").waitFor();
    await inspect(page, "outage");
  } finally {
    process.kill(serverPID, "SIGCONT");
  }
  await page.getByText("The control plane is unavailable").waitFor({ state: "detached" });
}

async function main() {
  const browser = await chromium.launch({ executablePath: execFileSync("sh", ["-c", "command -v chromium"]).toString().trim() });
  try {
    const link = await fairlead("cluster", "console", "--print-url");
    const page = await newPage(browser, link);
    await page.getByRole("heading", { name: "Services", exact: true }).waitFor();
    assert.doesNotMatch(page.url(), /code=/);
    const second = await newPage(browser, link);
    await second.getByText("already used").waitFor();
    await inspect(second, "sign-in");
    await second.close();
    try {
      for (const step of [emptyCluster, healthyCluster, incident, otherActions, application]) await step(page);
      await viewer(browser);
      await outage(page);
    } catch (error) {
      console.log(`${page.url()} shows:\n${await page.locator("body").innerText()}`);
      throw error;
    }
  } finally {
    problems.forEach((problem) => console.log("problem:", problem));
    await browser.close();
  }
  assert.equal(problems.length, 0);
}

main().then(() => process.exit(0), (error) => (console.error(error), process.exit(1)));
