// Tests the message filter, the status of a message in each consumer group, and the Chinese page.

import assert from "node:assert/strict";
import test from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { LOOKS, open } from "./browser.js";
import { Group, PROGRAM, patiently, run, stopAll } from "./group.js";

const [COMMIT, SEND_BACK, POP, ACK] = [15, 36, 200050, 200051];
const range = length => Array.from({ length }, (_, at) => at);

// Calls `request` with each number below `count`, which must be a multiple of 100.
async function repeat(count, request) {
  for (let first = 0; first < count; first += 100) {
    await Promise.all(range(100).map(at => request(first + at)));
  }
}

test("messages", async t => {
  t.after(stopAll);
  const keys = { webShowMessages: true, enablePropertyFilter: true };
  const { dir, nodes: [node] } = Group.prepare("messages", keys, "single");
  node.start();
  const properties = { UNIQ_KEY: "A1", KEYS: "order-1", TAGS: "Aa", total: 5 };
  const { msgId } = await patiently(() => node.send("orders", "1", properties));
  const { page, says, pictures, click } = await open(t, node.url, dir);

  const json = async path => JSON.parse((await node.get(`page/${path}`)).text);
  const commit = (consumerGroup, commitOffset, topic = "orders") =>
    node.call(COMMIT, { consumerGroup, topic, queueId: 0, commitOffset });
  const sendBack = (group, delayLevel, id = msgId) => node.call(SEND_BACK,
    { group, delayLevel, offset: BigInt(`0x${id.slice(16)}`), maxReconsumeTimes: 16 });
  const pop = (consumerGroup, invisibleTime, order = false) => node.call(POP, {
    consumerGroup, invisibleTime, order,
    topic: "orders", queueId: 0, maxMsgNums: 1, pollTime: 0, initMode: 0, exp: "*", expType: "TAG",
  });
  const join = (group, filter, more) => node.join(`${group}-1`, group, "orders", filter, more);
  const has = (group, status, id = msgId) => patiently(async () => {
    const { groups } = await json(`tracking?topic=orders&id=${id}&q=${group}`);
    assert.deepEqual(groups.rows, [{ name: group, status }]);
  });

  await t.test("keys and tags are shown, and filter the browser", async () => {
    for (const at of range(50)) {
      const marks = { KEYS: `parcel-${at} van-${at % 5}`, TAGS: at % 2 ? "late" : "sent" };
      await node.send("parcels", String(at), marks, 0, at % 4);
    }
    const lists = bodies => patiently(async () =>
      assert.deepEqual(await page.locator("summary code").allInnerTexts(), bodies.map(String)));
    const filter = async (label, value) => {
      await page.getByLabel(label).fill(value);
      await page.keyboard.press("Enter");
    };
    const late = range(50).filter(at => at % 2);
    await page.goto(`${node.url}?topic=parcels&queue=all`);
    await says("#view summary", "sent\\s+parcel-30 van-0\\s+30");
    await pictures("keys-and-tags", LOOKS.slice(2));
    await filter("Exact tag", "late");
    await lists(late.slice(5));
    await says(".pager", "older messages may match too");
    await click("Older");
    await lists(late.slice(0, 5));
    await filter("Exact key", "van-0");
    await lists([5, 15, 25, 35, 45]);
    await page.reload();
    await page.click("#view summary");
    await pictures("filtered", LOOKS.slice(2));
    await click("parcel-5");
    await lists([5]);
    await filter("Exact tag", "sent");
    await says("#view", "No message on .* matches the filter");
    await says("#view", "omits messages that wait");
    await page.goto(`${node.url}?topic=parcels&queue=1&key=van-0`);
    await lists([5, 25, 45]);
    assert.equal((await node.get("page/matches?topic=rmq_sys_wheel_timer&key=k")).status, 400);
  });

  await t.test("the keys of a row can be pasted into the filter", async () => {
    for (const [keys, bodies] of [
      ["+parcel-5+", ["5"]], ["van-0+parcel-5", ["5"]], ["parcel-5+van-1", []],
    ]) {
      const { rows } = await json(`matches?topic=parcels&queue=all&key=${keys}`);
      assert.deepEqual(rows.map(row => row.body), bodies);
    }
  });

  await t.test("the status follows the offset and the subscription", async () => {
    join("shipping", "Aa || other");
    await has("shipping", "NoOffset");
    await node.consume("shipping", "orders", 0, 1);
    await has("shipping", "Passed");
    await commit("shipping", 0);
    await has("shipping", "Waiting");
    for (const [group, status, filter, more] of [
      ["offline", "PassedWithUnknownFilter"],
      // This tag has the same hash as the tag of the message.
      ["collision", "FilteredOut", "BB"],
      ["large", "FilteredOut", "total > 9", { expressionType: "SQL92" }],
      ["small", "Passed", "total < 9", { expressionType: "SQL92" }],
      ["caches", "Broadcasting", "*", { messageModel: "BROADCASTING" }],
    ]) {
      await node.consume(group, "orders", 0, 1);
      if (filter) join(group, filter, more);
      await has(group, status);
    }
  });

  await t.test("a popped message is not consumed before its acknowledgement", async () => {
    for (const [group, order] of [["packing", false], ["ledger", true]]) {
      join(group, "*");
      const { popTime, reviveQid } = await pop(group, 600e3, order);
      await has(group, "InFlight");
      const extraInfo = `0 ${popTime} 600000 ${reviveQid} 0 RaftNode00 0 0`;
      const place = { topic: "orders", queueId: 0, offset: 0 };
      await node.call(ACK, { consumerGroup: group, extraInfo, ...place });
      await has(group, "Passed");
    }
    await pop("expired", 1000);
    await has("expired", "Retrying");
  });

  await t.test("a failed message is not consumed, although the offset has passed it", async () => {
    for (const [group, level, status] of [
      ["delayed", 18, "Retrying"], ["billing", 1, "Retrying"],
      ["refunds", -1, "DeadLetter"], ["purged", -1, "DeadLetter"],
    ]) {
      await sendBack(group, level);
      await commit(group, 1);
      await has(group, status);
    }
    await patiently(() => node.consume("billing", "%RETRY%billing", 0, 1));
    await has("billing", "PassedAfterRetry");
    const purge = ["dead-letter", "purge", "purged", "--yes", "--broker", `127.0.0.1:${node.port}`];
    assert.equal((await run(PROGRAM, purge)).status, 0);
    await has("purged", "DeadLetterRemoved");

    // Newer messages with the same key use up the search before it reaches this dead letter.
    const { msgId: buried } = await node.send("orders", "2", { UNIQ_KEY: "A2" });
    await sendBack("refunds", -1, buried);
    await commit("refunds", 2);
    await repeat(1100, () => node.send("noise", "3", { KEYS: "A2" }));
    await has("refunds", "FailuresUnknown", buried);

    await page.goto(`${node.url}?topic=orders&queue=0`);
    await page.click("#view summary");
    await click("Which groups have consumed it?");
    await says(".tracking", "delayed\\s+in retry.*large\\s+filtered out.*refunds\\s+dead letter");
    await pictures("tracking", LOOKS.slice(2));
  });

  await t.test("a Chinese browser gets every view in Chinese, and can switch", async t => {
    const { page, says, pictures } = await open(t, node.url, dir, { locale: "zh-CN" });
    // Names from clients and from the configuration, paths, and terms that are not translated.
    const names = /\/\S+\/drill|\b(orders?|parcels?|van|late|sent|refunds|quorumlog|dev|metrics|ms|report\.json)\b/g;
    const data = "code, pre, td:first-child, .legend a, footer nav, noscript, #audit, #nodes > p";
    for (const [name, query, pattern] of [
      ["overview", "", "健康.*已同步.*没有演练报告"],
      ["topics", "?view=topics", "个 Topic"],
      ["groups", "?view=groups", "积压消息数"],
      ["topic", "?topic=orders", "浏览消息"],
      ["group", "?group=refunds", "2 条死信"],
      ["queue", "?topic=parcels&queue=0", "跳转到位点"],
      ["filtered", "?topic=parcels&queue=all&tag=late", "清除筛选条件"],
      ["found", "?key=parcel-5", "匹配的 1 条消息"],
      ["tracking", `?topic=orders&id=${msgId}`, "重试中"],
    ]) {
      await page.goto(node.url + query);
      await says("main", pattern);
      await pictures(`chinese-${name}`, LOOKS.slice(2));
      const texts = await page.$$eval("body *", (all, data) => all
        .filter(element => !element.closest(`${data}, #overview[hidden], .spot`))
        .flatMap(element => [...element.childNodes].map(child => child.data ?? "")), data);
      assert.deepEqual(texts.filter(text => /\b[a-z]{2,}\b/.test(text.replace(names, ""))), []);
    }
    await page.getByRole("button", { name: "English" }).click();
    await says(".tracking", "in retry");
    await page.goto(node.url);
    await says("#health", "Healthy");
  });

  await t.test("an incomplete search is not shown as an empty result", async () => {
    await node.send("scans", "wanted", { TAGS: "bulk" });
    const [{ stored_ms }] = (await json("queue?topic=scans")).rows;
    // The index has store times in seconds.
    await sleep(1100);
    const marks = { TAGS: "bulk", KEYS: range(17).join(" ") };
    await repeat(1100, () => node.send("scans", "other", marks, 0, 1));
    for (const query of ["?key=absent", "?topic=scans&queue=0&tag=bulk"]) {
      await page.goto(node.url + query);
      await says("#view", "is incomplete");
      assert.doesNotMatch(await page.locator("#view").innerText(), /No message|0 messages/);
    }
    await pictures("incomplete", LOOKS.slice(3));
    const localTime = new Date(stored_ms).toLocaleString("sv").replace(" ", "T");
    await page.getByLabel("Stored until").fill(localTime.replace(/:00$/, ""));
    await page.getByRole("button", { name: "Filter" }).click();
    await says("#view summary", "wanted");
  });

  await t.test("10,000 consumer groups are shown in pages", async () => {
    await repeat(10000, at => node.consume(`device-${at}`, "orders", 0, 1));
    await page.goto(`${node.url}?topic=orders&id=${msgId}&q=device-`);
    await says(".pager", "^10,000 consumer groups.*Page 1 of 200");
    await click("Last");
    await says(".tracking", "device-9999\\s+consumed, skipped or filtered out");
    assert.equal(await page.locator(".tracking tbody tr").count(), 50);
    await page.fill("#filter", "REFUNDS");
    await says(".tracking tbody", "^refunds\\s+dead letter");
  });
});
