// Starts Chromium for the tests. As a program, it takes a screenshot:
//   node browser.js URL FILE [WIDTH] [dark]

import assert from "node:assert/strict";
import { execSync } from "node:child_process";
import { fileURLToPath } from "node:url";
import { chromium } from "playwright-core";
import { ROOT, patiently } from "./group.js";

export const LOOKS = [[1280, "dark"], [360, "dark"], [360, "light"], [1280, "light"]];

export const launch = () =>
  chromium.launch({ executablePath: process.env.CHROMIUM ?? execSync("command -v chromium").toString().trim(), args: ["--disable-gpu"] });

// Opens a page, and records its errors and any request that is not a GET to the page's own node.
// With PAGE_FROM_SOURCE=1, scripts and styles come from the source tree, so a change needs no build.
export async function open(t, url, dir, options) {
  const browser = await launch();
  t.after(() => browser.close());
  const [page, errors] = [await browser.newPage({ locale: "en-GB", ...options }), []];
  page.on("console", line => ["error", "warning"].includes(line.type()) && errors.push(line.text()));
  page.on("pageerror", error => errors.push(error.message));
  page.on("request", request => request.isNavigationRequest()
    || (request.url().startsWith(new URL(page.url()).origin) && request.method() === "GET") || errors.push(request.url()));
  if (process.env.PAGE_FROM_SOURCE) {
    await page.route(/\.(js|css)$/, route => route.fulfill({ path: `${ROOT}src/broker/src/server/web/page${new URL(route.request().url()).pathname}` }));
  }
  await patiently(() => page.goto(url));
  const says = (where, pattern) => patiently(async () => assert.match(await page.locator(where).first().innerText(), new RegExp(pattern, "s")));
  // Takes screenshots, and checks that nothing overflows and that the page has reported no error.
  const pictures = async (name, looks = LOOKS) => {
    for (const [width, colorScheme] of looks) {
      await page.setViewportSize({ width, height: 800 });
      await page.emulateMedia({ colorScheme });
      await page.screenshot({ path: `${dir}/${name}-${width}-${colorScheme}.png`, fullPage: true });
      const tooWide = await page.$$eval("html, section, .tile, .node, .card", all => all.filter(one => one.scrollWidth > one.clientWidth).map(one => one.innerText));
      assert.deepEqual(tooWide, []);
    }
    assert.deepEqual(errors, []);
  };
  const click = name => page.getByRole("link", { name, exact: true }).first().click();
  return { page, errors, says, pictures, click };
}

if (process.argv[1] === fileURLToPath(import.meta.url)) {
  const [url, path, width = 1280, colorScheme = "light"] = process.argv.slice(2);
  const browser = await launch();
  const page = await browser.newPage({ viewport: { width: Number(width), height: 800 }, colorScheme });
  await page.goto(url, { waitUntil: "networkidle" });
  await page.screenshot({ path, fullPage: true });
  await browser.close();
}
