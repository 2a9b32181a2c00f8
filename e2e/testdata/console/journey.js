// Uses the console of a running `fairlead up --zones a,b,c` in Chromium, as an operator would in an incident.
const assert = require("node:assert/strict");
const { execFileSync } = require("node:child_process");
const {
  settings: { binary, gateway, pid }, workload, markup, fairlead, json, signInLink, addUser, get, sendRequests, withBrowser, newPage, inspect, visit, act,
} = require("./browser.js");

async function emptyCluster(page) {
  await visit(page, "", "empty-services", "There are no services yet");
  await visit(page, "releases", "empty-releases", "Nothing was changed");
  await visit(page, "calls", "empty-calls", "No calls were reported");
  await visit(page, "infrastructure/certificates", "empty-certificates", "There are no certificates");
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
  await visit(page, "services/shop/events", "events", "shop-00002", "Health changes");
  await visit(page, "services/shop/releases", "service-releases", "deploy of shop-00002", "Outcome");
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
  await page.getByRole("group", { name: "New revision against baseline" }).waitFor();
  await act(page, "Abort", "Abort");
  await page.getByRole("row", { name: /shop-00001.*100%/ }).waitFor();
  await page.getByText("an operator aborted its rollout").first().waitFor();
  assert.equal(await page.getByRole("group", { name: "New revision against baseline" }).count(), 0, "no comparison ended the rollout");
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
  const page = await newPage(browser, await signInLink(await addUser("guest", "--role", "viewer", "--service", "shop")));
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
  process.kill(pid, "SIGSTOP");
  try {
    await page.getByText(/This page's data is \d+.* old/).waitFor();
    await page.getByText("3 of 3 instances healthy").waitFor();
    await inspect(page, "outage");
  } finally {
    process.kill(pid, "SIGCONT");
  }
  await page.getByText("The control plane is unavailable").waitFor({ state: "detached" });
}

withBrowser(async (browser) => {
  const link = await signInLink();
  const page = await newPage(browser, link);
  await page.getByRole("heading", { name: "Services", exact: true }).waitFor();
  assert.doesNotMatch(page.url(), /code=/);
  const second = await newPage(browser, link);
  await second.getByText("already used").waitFor();
  await inspect(second, "sign-in");
  await second.close();
  for (const step of [emptyCluster, healthyCluster, incident, otherActions, application]) await step(page);
  await viewer(browser);
  await outage(page);
});
