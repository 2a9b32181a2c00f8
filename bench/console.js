// Times the console's pages in Chromium, and then keeps ten of them open until standard input is closed.
// Usage: browser-node console.js LINK RUNS
// It prints one line of JSON, with the size of the assets and each page's times in milliseconds.
const { execSync } = require("node:child_process");
const { gzipSync } = require("node:zlib");
const { chromium } = require("playwright-core");

async function main(link, runs) {
  const browser = await chromium.launch({ executablePath: execSync("command -v chromium").toString().trim() });
  const context = await browser.newContext();
  context.setDefaultTimeout(120_000);
  const base = link.split("#")[0];
  const first = await context.newPage();
  const assets = [];
  first.on("response", (r) => r.request().method() === "GET" && assets.push(r.body()));
  const listed = first.waitForResponse((r) => r.url().endsWith("/ListServices") && r.ok());
  await first.goto(link);
  const services = (await (await listed).json()).services.sort((a, b) => b.health.desired - a.health.desired);
  const assetBytes = (await Promise.all(assets)).reduce((sum, body) => sum + gzipSync(body).length, 0);
  await first.close();

  // open returns a new tab, and the time from its navigation until the first frame with all of its data.
  async function open(route) {
    const page = await context.newPage();
    await page.addInitScript(() => {
      const check = () => (document.querySelector("main tbody tr") && !document.querySelector("[aria-busy]") ? (window.renderedAt = performance.now()) : requestAnimationFrame(check));
      requestAnimationFrame(check);
    });
    await page.goto(base + "#/" + route);
    return [page, await (await page.waitForFunction(() => window.renderedAt)).jsonValue()];
  }
  const routes = { overview: "", service: "services/" + services[0].service };
  const result = { assetBytes, services: services.length, instances: services[0].health.desired, overview: [], service: [] };
  for (let run = 0; run < runs; run++) {
    for (const [name, route] of Object.entries(routes)) {
      const [page, elapsed] = await open(route);
      result[name].push(elapsed);
      await page.close();
    }
    await new Promise((resolve) => setTimeout(resolve, 15_000)); // until the shared list of services has expired
  }
  for (let i = 0; i < 10; i++) await open(i % 2 ? routes.service : routes.overview);
  console.log(JSON.stringify(result));
  process.stdin.resume().on("end", () => browser.close());
}

main(process.argv[2], Number(process.argv[3])).catch((error) => (console.error(error), process.exit(1)));
