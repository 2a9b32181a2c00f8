// Uses the console of a standby replica, whose hosts are separate processes. See TestConsole_StandbyInChromium.
const assert = require("node:assert/strict");
const { settings, workload, fairlead, json, signInLink, withBrowser, newPage, see, open, visit, act } = require("./browser.js");

withBrowser(async (browser) => {
  const standby = { FAIRLEAD_DATA: settings.standbyData };
  await fairlead("deploy", "shop", "--instances", "2", "--env", "BANNER=far away", ...workload);
  const link = await signInLink(standby);
  assert.ok(link.startsWith(`http://${settings.standbyOps}/`), link);
  const page = await newPage(browser, link);
  await visit(page, "infrastructure", "standby", "this replica is a standby", "h1", "h2");
  await visit(page, "releases", "standby-releases", "deploy of shop-00001");

  const { instances } = await json("status", "shop");
  const [onFirst, onSecond] = ["h1", "h2"].map((host) => "shop-00001/" + instances.find((i) => i.host === host).id.slice(-4));
  const lines = page.getByRole("group", { name: "Log lines" });
  await open(page, "services/shop/logs");
  await see(lines, onFirst, onSecond);
  await page.getByRole("searchbox").fill("far away");
  await see(page, "2 lines.");

  await act(page, "Scale", "Scale", (dialog) => dialog.getByLabel("Instances").fill("3"));
  await see(page, "3 of 3 instances healthy");

  process.kill(settings.secondHostPID, "SIGKILL");
  await visit(page, "infrastructure/hosts/h2", "lost-host", "shows what it last reported", "shop-00001.");
  await visit(page, "services/shop/logs?q=far", "logs-of-a-lost-host", "Lines from these hosts may be missing: h2");
  await see(lines, onFirst);
  assert.ok(!(await lines.innerText()).includes(onSecond));

  process.kill(settings.leaderPID, "SIGKILL");
  await visit(page, "infrastructure", "new-leader", "this replica is the leader");
  await open(page, "services/shop/logs");
  await see(lines, onFirst);
});
