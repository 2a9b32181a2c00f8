// What the console's browser tests share. Each runs as: browser-node SCRIPT SETTINGS, where SETTINGS is JSON.
// If $SCREENSHOTS names a directory, each page is saved there at desktop and phone widths.
// If $CONSOLE_ASSETS names one, the browser loads the console's files from there instead of from the binary.
const assert = require("node:assert/strict");
const http = require("node:http");
const path = require("node:path");
const { execFile, execFileSync } = require("node:child_process");
const { promisify } = require("node:util");
const { setTimeout: sleep } = require("node:timers/promises");
const { chromium } = require("playwright-core");
const axe = require("axe-core");

const settings = JSON.parse(process.argv[2]);
const workload = ["--", "python3", path.join(__dirname, "workload.py")];
const markup = `<img src=x onerror="document.title='injected'"><b id="injected">'`;
const desktop = { width: 1280, height: 800 };
const phone = { width: 390, height: 800 };
const problems = [];

const run = async (env, ...args) => (await promisify(execFile)(settings.binary, args, { env: { ...process.env, ...env } })).stdout.trim();
const fairlead = (...args) => run({}, ...args);
const json = async (...args) => JSON.parse(await fairlead("-o", "json", ...args));
const signInLink = (env = {}) => run(env, "cluster", "console", "--print-url");

// addUser returns the environment in which commands act as a new user.
const addUser = async (name, ...flags) => ({ FAIRLEAD_API: settings.api, FAIRLEAD_TOKEN: await fairlead("auth", "add-user", name, ...flags, "--quiet") });

const get = (url, host) => new Promise((resolve) => http.get(url, { headers: { host } }, (r) => r.resume().on("end", resolve)).on("error", resolve));

// sendRequests sends requests through the gateway until the function that it returns is called.
function sendRequests(service, target = "/") {
  let stopped = false;
  (async () => {
    while (!stopped) await Promise.all([get(`http://${settings.gateway}${target}`, service + ".localhost"), sleep(15)]);
  })();
  return () => (stopped = true);
}

async function until(description, condition) {
  for (const deadline = Date.now() + 180_000; !(await condition()); await sleep(500)) assert.ok(Date.now() < deadline, "timed out until " + description);
}

async function newContext(browser, options) {
  const context = await browser.newContext({ viewport: desktop, ...options });
  context.setDefaultTimeout(180_000);
  if (process.env.CONSOLE_ASSETS) {
    const asset = /\/console\/[0-9a-f]{24}\/(.*)$/;
    await context.route(asset, (route) => route.fulfill({ path: path.join(process.env.CONSOLE_ASSETS, route.request().url().match(asset)[1]) }));
  }
  return context;
}

async function newPage(browser, link, options) {
  const context = await newContext(browser, options);
  if (options?.time) await context.clock.setSystemTime(options.time);
  const page = await context.newPage();
  page.on("pageerror", (error) => problems.push(`${page.url()}: ${error.stack}`));
  page.on("console", (m) => m.type() === "error" && !m.text().startsWith("Failed to load resource") && problems.push(`${page.url()}: ${m.text()}`));
  page.on("request", (r) => r.url().startsWith(link.split("#")[0]) || problems.push("request to " + r.url()));
  await page.goto(link);
  await page.locator("h1").waitFor();
  return page;
}

// inspect checks the current page at both widths and in both themes.
async function inspect(page, name) {
  console.log("page", name);
  await page.locator("h1").waitFor();
  await page.locator("[aria-busy]").first().waitFor({ state: "detached" });
  assert.equal(await page.locator("#injected, main img[src=x]").count(), 0, "markup was rendered");
  assert.doesNotMatch(await page.locator("body").innerText(), /undefined|NaN|\[object|Invalid Date|This page failed/);
  await page.evaluate(`window.axe || void function () { ${axe.source} }()`);
  const original = page.viewportSize();
  for (const [device, size, colorScheme] of [["phone", phone, "dark"], ["desktop", desktop, "light"]]) {
    await page.setViewportSize(size);
    await page.emulateMedia({ colorScheme });
    await page.locator(`html[data-theme=${colorScheme}]`).waitFor({ state: "attached" });
    if (await page.evaluate(() => document.documentElement.scrollWidth > innerWidth)) problems.push(`${name} is wider than a ${device}`);
    const offScreen = await page.evaluate(() => [...document.querySelectorAll(".badge")].find((b) => b.getBoundingClientRect().right > innerWidth)?.textContent);
    if (offScreen) problems.push(`${name}, ${device}: the state "${offScreen}" is off the screen`);
    for (const v of await page.evaluate(async () => (await window.axe.run({ resultTypes: ["violations"] })).violations)) {
      problems.push(`${name}, ${device}: ${v.id}: ${v.nodes[0].html} ${v.nodes[0].failureSummary}`);
    }
    if (process.env.SCREENSHOTS) await page.screenshot({ path: `${process.env.SCREENSHOTS}/${name}-${device}.png`, fullPage: true });
  }
  await page.setViewportSize(original);
}

// see waits until each text is visible in a page's content, or in a part of it.
async function see(scope, ...texts) {
  const content = scope.goto ? scope.locator("main") : scope;
  for (const text of texts) await content.getByText(text).locator("visible=true").first().waitFor();
}

const open = (page, route) => page.goto(page.url().split("#")[0] + "#/" + route);

async function visit(page, route, name, ...expectedTexts) {
  await open(page, route);
  await see(page, ...expectedTexts);
  await inspect(page, name);
}

// act confirms an action, and returns the command that its dialog showed.
async function act(page, button, verb, fill = async () => {}) {
  await page.getByRole("button", { name: button, exact: true }).click();
  const dialog = page.getByRole("dialog");
  await fill(dialog);
  await dialog.locator(".command").waitFor();
  await inspect(page, "action-" + verb.toLowerCase().replace(" ", "-"));
  const command = await dialog.locator(".command").innerText();
  await dialog.getByRole("button", { name: verb }).click();
  await dialog.waitFor({ state: "detached" });
  // The CLI must accept the command's flags. With --help, it does nothing else.
  execFileSync("sh", ["-c", command.replace(/^fairlead (.*)/, '"$0" $1 --help'), settings.binary]);
  return command;
}

// withBrowser runs a test and exits. The browser can reach only this machine, under its address or as console.test.
function withBrowser(test) {
  async function main() {
    const browser = await chromium.launch({
      executablePath: execFileSync("sh", ["-c", "command -v chromium"]).toString().trim(),
      args: ["--host-resolver-rules=MAP console.test 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1", "--no-proxy-server"],
    });
    try {
      await test(browser);
    } catch (error) {
      for (const page of browser.contexts().flatMap((c) => c.pages())) console.log(`${page.url()} shows:\n${await page.locator("body").innerText()}`);
      throw error;
    } finally {
      problems.forEach((problem) => console.log("problem:", problem));
      await browser.close();
    }
    assert.equal(problems.length, 0);
  }
  main().then(() => process.exit(0), (error) => (console.error(error), process.exit(1)));
}

module.exports = {
  settings, workload, markup, desktop, phone,
  run, fairlead, json, signInLink, addUser, get, sendRequests, until,
  withBrowser, newContext, newPage, inspect, see, open, visit, act,
};
