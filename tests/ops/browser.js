// Starts Chromium for the tests. As a program, it takes a screenshot:
//   node browser.js URL FILE [WIDTH] [dark]

import { execSync } from "node:child_process";
import { fileURLToPath } from "node:url";
import { chromium } from "playwright-core";

export const launch = () =>
  chromium.launch({ executablePath: process.env.CHROMIUM ?? execSync("command -v chromium").toString().trim(), args: ["--disable-gpu"] });

if (process.argv[1] === fileURLToPath(import.meta.url)) {
  const [url, path, width = 1280, colorScheme = "light"] = process.argv.slice(2);
  const browser = await launch();
  const page = await browser.newPage({ viewport: { width: Number(width), height: 800 }, colorScheme });
  await page.goto(url, { waitUntil: "networkidle" });
  await page.screenshot({ path, fullPage: true });
  await browser.close();
}
