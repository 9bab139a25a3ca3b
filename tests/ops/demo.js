// A group with a shop's traffic, to look at its page: node demo.js. It runs until Ctrl-C.

import { Group, shop } from "./group.js";

const [leader, own, other] = await (await Group.prepare("demo")).start();
await shop(own);
console.log(`page: ${own.url}\na key: order-1002\nlose the leader: kill -9 ${leader.process.pid}\nthen the majority: kill -9 ${other.process.pid}`);
