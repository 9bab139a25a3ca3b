// Tests the web page in Chromium while the group takes traffic and loses nodes. The page must
// update itself.

import assert from "node:assert/strict";
import test from "node:test";
import { deflateSync } from "node:zlib";
import { LOOKS, open } from "./browser.js";
import { Group, PROGRAM, nameServer, patiently, run, shop, stopAll } from "./group.js";

const MARKUP = "<img/src=x/onerror=alert(1)></pre><script>alert(2)</script>";

test("the page", async t => {
  t.after(stopAll);
  const group = Group.prepare("page", { webShowMessages: true });
  const [leader, own, other] = await group.start();
  const { page, errors, says, pictures, click } = await open(t, own.url, group.dir, { permissions: ["clipboard-read"] });
  // Checks the current view, and that its URL alone leads to the same view.
  const hasUrl = async (query, pattern) => {
    await says("#view", pattern);
    assert.equal(page.url(), own.url + query);
    await page.reload();
    await says("#view", pattern);
  };
  const find = async key => {
    await page.keyboard.press("/");
    await page.keyboard.insertText(key);
    await page.keyboard.press("Enter");
    await page.keyboard.press("Tab");
  };

  await t.test("loading", async () => {
    const withhold = () => {};
    await page.route("**/page/now*", withhold);
    await page.reload();
    await says("#health", "Loading");
    await page.unroute("**/page/now*", withhold);
    await page.reload();
    await says(".node.leader", "version\\s+\\d+\\.\\d+");
  });

  await t.test("empty", async () => {
    await says("#health", `Healthy.*${leader.name} leads, 3 of 3 in sync`);
    await says("main", "None since.*No consumer group is behind.*median no sends.*This node has no report");
    await pictures("empty", LOOKS.slice(2));
    await click("Topics");
    await says("#view", "No topic yet");
    await click("Consumer groups");
    await says("#view", "No consumer group yet");
    await click("Overview");
  });

  t.after(await shop(own));
  await t.test("healthy", async () => {
    await says(".node.leader", `^${leader.name}`);
    await says("#worst", "invoicing [0-9,]+ ▲ up [0-9,]+ in \\d+ s");
    await says("#dead", "None waiting");
    await says("#rates", "Messages in\\s+[1-9].*Messages out\\s+[1-9].*Failed writes\\s+0");
    await says("#latency", "\\d m?s\\s.*\\s0 ms\\s+(\\d\\d:\\d\\d:\\d\\d\\s+){3}median [\\d.]+ m?s\\s+99th percentile [\\d.]+ m?s");
    await says("#lag .legend", [own, other].map(({ name }) => `${name} [\\d.]+ (Ki)?B`).sort().join("\\s+"));
    await pictures("healthy");
  });

  await t.test("a topic opens to its queues and messages", async () => {
    for (let n = 0; n < 44; n++) await own.send("parcels", `parcel ${n}`, { KEYS: `parcel-${n}` });
    await own.send("parcels", deflateSync("large ".repeat(1000)), {}, 1);
    await click("Topics");
    await hasUrl("?view=topics", "orders.*payments.*emails");
    await click("parcels");
    await hasUrl("?topic=parcels", "Queue 0\\s+0\\s+45\\s+45\\s.*Queue 3\\s+0\\s+0\\s+0");
    await pictures("topic", LOOKS.slice(2));
    const offsets = (first, last) => patiently(async () =>
      assert.deepEqual(await page.locator("summary b").allInnerTexts(), Array.from({ length: last - first + 1 }, (_, at) => String(first + at))));
    await click("Queue 0");
    await hasUrl("?topic=parcels&queue=0", "parcel 43.*large large");
    await offsets(25, 44);
    await click("Older");
    await offsets(5, 24);
    await click("Older");
    await hasUrl("?topic=parcels&queue=0&offset=0", "parcel 0");
    await click("Newer");
    await offsets(20, 39);
    await page.goBack();
    await offsets(0, 19);
    await page.getByLabel("Offset").fill("40");
    await page.keyboard.press("Enter");
    await offsets(40, 44);
    await page.click("summary");
    await says("details[open]", "keys\\s+parcel-40.*KEYS = parcel-40.*body, 9 B\\s+parcel 40");
    await pictures("messages", LOOKS.slice(2));
    for (const [time, pattern] of [["2000-01-01T00:00", "parcel 0"], ["2999-01-01T00:00", "no message at or after"]]) {
      await page.getByLabel("Time").fill(time);
      await page.getByText("Go to time").click();
      await says("#view", pattern);
    }
    await page.goto(`${own.url}?topic=nothing`);
    await says("#problem", "this node has no topic nothing");
    await page.goto(own.url);
    assert.deepEqual(errors.splice(0).filter(error => !error.includes("404")), []);
    assert.equal((await own.get("page/queue?topic=parcels&offset=x")).status, 400);
  });

  await t.test("a whole topic is browsed by time", async () => {
    for (let n = 0; n < 45; n++) await own.send("scans", `scan ${n}`, {}, 0, (n * n) % 7 % 4);
    const scans = (first, last) => patiently(async () =>
      assert.deepEqual(await page.locator("summary code").allInnerTexts(), Array.from({ length: last - first + 1 }, (_, at) => `scan ${first + at}`)));
    await page.goto(`${own.url}?topic=scans`);
    await says("#view", "messages\\s+45");
    for (const [name, ...range] of [["Browse messages", 25, 44], ["Older", 5, 24], ["Oldest", 0, 19], ["Newer", 20, 39], ["Newer", 40, 44]]) {
      await click(name);
      await scans(...range);
    }
    await pictures("whole-topic", LOOKS.slice(2));
    const from = async time => JSON.parse((await own.get(`page/queue?topic=scans&queue=all&time=${time}`)).text).rows;
    const first = await from(0);
    assert.deepEqual((await from(first[10].stored_ms))[0], first.find(row => row.stored_ms === first[10].stored_ms));
    await page.getByLabel("Time").fill("2999-01-01T00:00");
    await page.getByText("Go to time").click();
    await says("#view", "no message at or after");
    await click("Older");
    await scans(25, 44);
  });

  await t.test("a consumer group opens to its members, lag, retries and dead letters", async () => {
    const sockets = [own.join("packer-1", "packing", "parcels", "*"), other.join(MARKUP, "packing", "parcels", "*")];
    await patiently(() => own.consume("packing", "parcels", 0, 5));
    const { msgId } = await own.send("parcels", "damaged");
    for (const delayLevel of [1, -1]) await own.call(36, { group: "packing", offset: BigInt(`0x${msgId.slice(16)}`), delayLevel, maxReconsumeTimes: 16 });
    await click("Consumer groups");
    await hasUrl("?view=groups", "invoicing.*no consumer.*analytics.*1 consumer.*shipping");
    await pictures("consumer-groups", LOOKS.slice(2));
    await click("packing");
    await hasUrl("?group=packing", "parcels \\(\\*\\).*Members.*<script>.*packer-1\\s+127.0.0.1:\\d+\\s+JAVA");
    await says(".queues tbody", "^parcels, queue\\s0\\s+5\\s+46\\s+0\\s+41\\s");
    await says(".retries tbody", "^%RETRY%packing\\s+1\\s+1");
    await says(".dead", "1 dead letter in %DLQ%packing");
    await pictures("consumer-group", LOOKS.slice(2));
    await click("%DLQ%packing");
    await says("summary", "damaged");
    sockets.forEach(socket => socket.destroy());
  });

  await t.test("dead letters are on the overview, and the copied commands work in a shell", async () => {
    const runCopied = async (words, more = "") => {
      await page.locator(".command:visible", { hasText: words }).getByRole("button").click();
      const line = await page.evaluate(() => navigator.clipboard.readText());
      assert.doesNotMatch(line, /\n/, "a pasted line break would run the command");
      const { status, text } = await run("sh", ["-c", line.replace("quorumlog", '"$0"').replace("--broker", `${more} --broker`), PROGRAM]);
      assert.equal(status, 0, `${line}: ${text}`);
      return text;
    };
    const name = "-y|false";
    const consumer = leader.join("sorter", name, `%RETRY%${name}`, "*");
    const subscriber = leader.join("weigher", name, "parcels", "*");
    consumer.once("close", () => subscriber.destroy());
    for (const body of ["torn", "wet", "lost"]) {
      const { msgId } = await own.send("parcels", body);
      await own.call(36, { group: name, offset: BigInt(`0x${msgId.slice(16)}`), delayLevel: -1, maxReconsumeTimes: 16 });
    }
    await click("Overview");
    await says("#dead", "4 dead letters in 2 consumer groups");
    await pictures("dead-letters", LOOKS.slice(2));
    assert.match(await runCopied("dead-letter list"), /packing/);
    await click("2 consumer groups");
    await says("tbody", "^-y.*3 dead letters.*packing.*invoicing");
    await click(name);
    await runCopied("dead-letter list");
    await click(`%DLQ%${name}`);
    await page.click("#view summary");
    await runCopied("dead-letter resend", "--yes");
    await patiently(async () => assert.match((await own.get(`page/queue${new URL(page.url()).search}`)).text, /"is_waiting_letter":false/));
    await page.reload();
    await says("#view summary", "resent or purged");
    await page.locator("#view summary").last().click();
    await pictures("dead-letter", LOOKS.slice(2));
    await page.goBack();
    await says(".dead", "2 dead letters");
    await runCopied("dead-letter purge", "--yes");
    await says(".dead", "None waiting");
    consumer.destroy();
  });

  await t.test("a message is found by keyboard, by key and by id, and its markup stays text", async () => {
    const { msgId } = await own.send("odd", MARKUP, { KEYS: MARKUP, TAGS: MARKUP });
    await own.send("odd", "later", { KEYS: "tomorrow", TIMER_DELAY_SEC: 86400 });
    await assert.rejects(own.send(MARKUP, "x"));
    await click("Overview");
    await says("#refusals", "invalid.*<img");
    for (const [key, answer] of [
      ["nowhere", "No message for “nowhere”"],
      [MARKUP, "Topic odd, queue 0, offset 0.*<script>"],
      ["tomorrow", "Topic odd: waiting for its delivery time"],
      [msgId, "Topic odd, queue 0, offset 0"],
      ["order-1002", "Topic orders, queue 0.*n0, n1, n2"],
    ]) {
      await find(key);
      await says("#view", answer);
      assert.equal(await page.locator("main img, main script").count(), 0);
    }
    await pictures("found", LOOKS.slice(2));
    await hasUrl("?key=order-1002", "Topic orders");
    await click("Which groups have consumed it?");
    await says(".tracking", "analytics\\s+consumed.*invoicing\\s+not yet.*shipping\\s+consumed");
    await page.goto(`${own.url}?topic=odd&queue=0`);
    await page.click("summary");
    await says("details[open]", "TAGS = <img");
    assert.equal(await page.locator("main img, main script").count(), 0);
  });

  await t.test("10,000 topics, and no more series for them than for 200", async () => {
    await leader.makeManyTopics();
    await click("Topics");
    await says(".pager", "^10,0\\d\\d topics.*Page 1 of 201");
    assert.equal(await page.locator("tbody tr").count(), 50);
    await pictures("many-topics", LOOKS.slice(2));
    await click("by name");
    await page.locator("#filter").pressSequentially("DEVICE-");
    await says(".pager", "^10,000 topics.*Page 1 of 200");
    await click("Last");
    await hasUrl("?view=topics&sort=name&q=DEVICE-&page=200", "device-9999\\s.*Page 200 of 200");
    assert.equal(await page.inputValue("#filter"), "DEVICE-");
    await page.fill("#filter", "DEVICE-9999");
    await says(".pager", "^1 topic$");
    const began = performance.now();
    await own.get("page/topics?page=100");
    t.diagnostic(`a page of 10,000 topics took ${Math.round(performance.now() - began)} ms`);
    const { text } = await leader.get("metrics");
    assert.equal(text.match(/^rocketmq_messages_in_total/gm).length, 201);
    assert.ok(text.match(/^rocketmq_messages_in_total.*"\(other\)"} (\d+)/m)[1] >= 9800 && text.split("\n").length < 3000);
  });

  await t.test("the leader is killed", async () => {
    await click("Overview");
    leader.kill();
    await says("#health", `${leader.name} is unreachable`);
    await pictures("election", LOOKS.slice(3));
    await says("#health", `Degraded.*leads, 2 of 3 in sync.*Start ${leader.name}`);
    await says(`#${leader.name}`, "unreachable");
    await says("#changes", "2 of 3 in sync.*refused.*3 of 3 in sync");
    for (const chart of ["#latency", "#lag", "#worst", "#rates"]) {
      await says(chart, `new leader: .*(${own.name}|${other.name}) at \\d`);
      assert.ok(await page.locator(`${chart} path.mark`).count());
    }
    await pictures("leader-killed");
    assert.match((await own.get("metrics")).text, /^quorumlog_leader_changes_total{.*} [1-9]/m);
  });

  await t.test("the majority is lost", async () => {
    other.kill();
    await says("#health", "Unavailable.*Writes are refused because the majority is lost");
    await says("#refusals", "^Refused: too few replicas");
    await says("#rates", "Failed writes\\s+[1-9]");
    assert.equal(await page.locator("#health .command").count(), 0, "recover is a last resort");
    await pictures("majority-lost");
    await page.click("#language");
    await says("#health", "不可用.*写入被拒绝，因为失去了多数派.*请启动");
    await pictures("majority-lost-chinese", LOOKS.slice(2));
    await page.click("#language");
    await says("#health", "Unavailable");
  });

  await t.test("the last drill", async () => {
    const drill = () => run(PROGRAM, ["drill", "leader-kill", "--loopback", "--downtime-only", "--repeat", 1, "--out", `${group.dir}/drill`]);
    await patiently(async () => assert.match((await drill()).text, /report\.html/));
    await says("#drill", "leader-kill.*fault.*n0.*n1.*n2");
    await pictures("drill", LOOKS.slice(2));
  });

  await t.test("the page's own node stops and restarts", async () => {
    own.kill();
    await says("#health", `Unreachable.*${own.name}, which serves this page`);
    await page.screenshot({ path: `${group.dir}/no-answer.png` });
    own.start();
    await says("#health", "Unavailable");
    assert.deepEqual(errors.filter(error => !error.startsWith("Failed to load resource")), []);
  });
});

test("the page of an idle group", async t => {
  t.after(stopAll);
  const group = Group.prepare("idle");
  const [leader, follower] = await group.start();
  const { page, says, pictures } = await open(t, leader.url, group.dir);
  await says("#lag .legend", `${follower.name} 0 B`);
  follower.kill();
  await says(`#${follower.name}`, "unreachable");

  await t.test("a dead follower is never shown without lag", async () => {
    assert.doesNotMatch(await page.locator(`.branch:has(#${follower.name})`).innerText(), /no lag/);
    await says("#lag .legend", `${follower.name} (unknown|[1-9])`);
    await pictures("dead-follower", LOOKS.slice(2));
  });

  await t.test("no event is cut off", async () => {
    follower.start();
    await says("#health", "Healthy");
    assert.equal(await page.$eval("#changes", list => list.scrollHeight - list.clientHeight), 0);
  });

  await t.test("a node in maintenance is marked", async () => {
    const { text } = await run(PROGRAM, ["maintenance", "begin", follower.name, "--timeout", "1s", "--broker", `127.0.0.1:${leader.port}`]);
    await says(`#${follower.name}`, "in maintenance").catch(() => assert.fail(text));
    await says("#health .command", `maintenance end ${follower.name} --broker`);
    await pictures("maintenance", LOOKS.slice(2));
  });
});

test("the page of a master and a slave", async t => {
  t.after(stopAll);
  const { address } = nameServer();
  const { dir, nodes: [master, slave] } = Group.prepare("pair", { brokerName: "broker-a", namesrvAddr: address }, "master-slave");
  [master, slave].forEach(node => node.start());
  const { page, errors, pictures } = await open(t, slave.url, dir, { viewport: { width: 1280, height: 800 } });
  const shows = async (name, pattern) => {
    const text = await patiently(async () => {
      const text = await page.locator("body").innerText();
      assert.match(text, new RegExp(pattern, "s"));
      return text;
    });
    // Requests fail while the node starts, and a promotion restarts it.
    assert.deepEqual(errors.splice(0).filter(error => !error.startsWith("Failed to load resource")), []);
    await pictures(name, LOOKS.slice(2));
    assert.doesNotMatch(text.split("Last drill")[0], /\b(leader|learner|follower|term|n\d)\b(?!\.conf)/i);
  };

  await shows("healthy", `mode master/slave \\(synchronous.*Healthy.*The master at 127.0.0.1:${master.port}.*brokerId 0\\s+master.*epoch\\s+0.*brokerId 1\\s+slave`);
  master.kill();
  await shows("no-master", "Unavailable.*there is no master.*in the current outage");
  const { status, text } = await run(PROGRAM, ["promote", slave.file]);
  assert.equal(status, 0, text);
  await patiently(() => assert.rejects(slave.send("orders", "x"), /code 11/));
  await shows("promoted", "Degraded.*epoch\\s+[1-9].*Causes of failed writes.*SLAVE_NOT_AVAILABLE.*in the latest outage.*brokerRole: SLAVE -> SYNC_MASTER");
});
