// Runs a group with sample traffic until Ctrl-C, for viewing its web page: node demo.js

import { Group, shop } from "./group.js";

const [leader, own, other] = await (await Group.prepare("demo")).start();
await shop(own);
console.log(`page: ${own.url}\na key: order-1002\nlose the leader: kill -9 ${leader.process.pid}\nthen the majority: kill -9 ${other.process.pid}`);
