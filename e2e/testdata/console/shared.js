// Logs in at an OIDC provider, and uses the console behind an HTTPS proxy. See TestConsole_OIDCBehindAProxyInChromium.
const assert = require("node:assert/strict");
const { spawn } = require("node:child_process");
const { once } = require("node:events");
const { createInterface } = require("node:readline");
const { settings, workload, run, fairlead, json, signInLink, get, withBrowser, newContext, newPage, inspect, see, open, act } = require("./browser.js");

const laptop = { FAIRLEAD_DATA: "", FAIRLEAD_CONFIG: settings.laptopConfig, BROWSER: "true" };
const selfSigned = { ignoreHTTPSErrors: true };

async function logIn(browser, user) {
  const login = spawn(settings.binary, settings.loginArgs, { env: { ...process.env, ...laptop }, stdio: ["ignore", "inherit", "pipe"] });
  const exited = once(login, "exit");
  const url = await new Promise((resolve, reject) => {
    createInterface(login.stderr).on("line", (line) => line.trim().startsWith(settings.issuer) && resolve(line.trim()));
    exited.then(([code]) => reject(new Error("the login exited with code " + code)));
  });
  const page = await (await newContext(browser, selfSigned)).newPage();
  await page.goto(url);
  await page.locator("[name=login]").fill(user);
  await page.locator("[name=password]").fill("any");
  await page.getByRole("button", { name: "Sign-in" }).click();
  await page.getByRole("button", { name: "Continue" }).click();
  assert.deepEqual(await exited, [0, null]);
  await page.context().close();
}

withBrowser(async (browser) => {
  await Promise.all(["pay-api", "shop"].map((name) => fairlead("deploy", name, ...workload)));
  await logIn(browser, "dev");
  const link = await signInLink(laptop);
  assert.ok(link.startsWith(settings.consoleURL + "/console/#"), link);
  const page = await newPage(browser, link, selfSigned);
  await page.getByRole("button", { name: "Sign out oidc:dev@example.com" }).waitFor();
  await see(page, "pay-api");
  assert.equal(await page.getByRole("link", { name: "shop" }).count(), 0);
  await inspect(page, "oidc");

  await open(page, "services/pay-api/logs");
  await see(page, "listening;");
  get(`http://${settings.gateway}/slow`, "pay-api.localhost");
  await see(page, "slow request"); // the proxy passes on a stream that is still open

  await act(page, "Scale", "Scale", (dialog) => dialog.getByLabel("Instances").fill("2"));
  await open(page, "releases");
  await page.getByRole("row", { name: /pay-api.* done .*oidc:dev@example.com/ }).waitFor();
  assert.equal((await json("status", "pay-api")).health.desired, 2);

  await run(laptop, "auth", "logout");
  await page.getByRole("heading", { name: "Sign in" }).waitFor();
});
