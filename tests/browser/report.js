// Tests the HTML report of a drill in Chromium.

import assert from "node:assert/strict";
import fs from "node:fs";
import test from "node:test";
import { open } from "./browser.js";
import { OUT, PROGRAM, read, run } from "./group.js";

const LOOKS = [[390, "light"], [800, "dark"], [1280, "light"]];

test("the report of a majority loss", async t => {
  const dir = `${OUT}/report`;
  fs.rmSync(dir, { recursive: true, force: true });
  const { text } = await run(PROGRAM, ["drill", "majority-loss", "--loopback", "--repeat", 2, "--out", dir]);
  assert.match(text, /report\.html/);
  const report = JSON.parse(read(`${dir}/report.json`));
  const [drill] = report.drills;
  const { page, says, pictures } = await open(t, `file://${dir}/report.html`, dir);
  const tile = name => page.locator(".tile", { hasText: name }).locator(".big").innerText();

  await t.test("the downtime includes the time without a majority", async () => {
    const [value, unit] = (await tile("Downtime (RTO)")).replace(",", "").split(" ");
    // The drill repairs the fault after at least 1.2 s.
    assert.ok(unit !== "ms" || value > 1200, value);
    for (const one of drill.runs) assert.ok(one.downtime_ms > one.after_repair_ms);
  });

  await t.test("the client pause is the second time", async () => {
    await says("main", "Downtime \\(RTO\\).*Client pause.*Other times.*Consumer pause");
  });

  await t.test("refusals are counted once", async () => {
    assert.equal(await tile(/^Refus/), drill.totals.refused.toLocaleString("en"));
    assert.doesNotMatch(await page.innerText("main"), /\d (refus|writes|×)/);
  });

  await t.test("it fits a phone", () => pictures("held", LOOKS));

  await t.test("a violation shows its evidence", async () => {
    report.verdict = drill.verdict = report.overall.rpo.verdict = "broken";
    Object.assign(drill.promises[0], { verdict: "broken", wrong: 3, found: `missing: ${"C0A8".repeat(30)}` });
    drill.runs[1].problem = "no write was acknowledged within 30 s";
    fs.writeFileSync(`${dir}/broken.html`, read(`${dir}/report.html`).replace(/(?<=id="data">).*(?=<\/script>)/, () => JSON.stringify(report)));
    await page.goto(`file://${dir}/broken.html`);
    await says("main", "A guarantee was violated.*RPO\\)\\s+3\\s.*missing: C0A8.*within 30 s");
    await pictures("violated", LOOKS);
  });
});
