// A client with credentials, through a leader kill. `test_secure` in test_libraries.py describes the steps.
'use strict';

const assert = require('node:assert/strict');
const fs = require('node:fs');
const { setTimeout: sleep } = require('node:timers/promises');
const { Consumer, Message, Producer } = require('ali-ons');

const [name, dir] = [process.argv[2], process.env.CLIENT_HOME];
const options = {
  nameSrv: process.env.NAMESRV_ADDR.split(';'),
  httpclient: {},
  accessKeyId: 'app',
  accessKeySecret: process.env.CLIENT_PASSWORD,
  heartbeatBrokerInterval: 2000,
  rebalanceInterval: 1000,
};
const producer = new Producer({ ...options, producerGroup: name });
const consumer = new Consumer({ ...options, consumerGroup: name, consumeFromWhere: 'CONSUME_FROM_FIRST_OFFSET' });
for (const client of [producer, consumer]) client.on('error', error => console.error(error.message));
const consumed = new Set();
consumer.subscribe(name, '*', async message => void consumed.add(message.body.toString()));

async function patiently(attempt) {
  for (const deadline = Date.now() + 150_000; ; await sleep(100)) {
    try {
      return await attempt();
    } catch (error) {
      if (Date.now() > deadline) throw error;
    }
  }
}

async function exchange(phase) {
  const texts = Array.from({ length: 7 }, (_, n) => phase + n);
  for (const text of texts) await patiently(() => producer.send(new Message(name, 'tag', text)));
  await patiently(() => assert(texts.every(text => consumed.has(text)), `consumed only ${[...consumed]}`));
}

(async () => {
  await exchange('before');
  fs.writeFileSync(`${dir}/${name}.ready`, '');
  await patiently(() => fs.statSync(`${dir}/killed`));
  await exchange('after');
  process.exit(0);
})();
