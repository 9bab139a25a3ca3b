// The Node client ali-ons, at the cluster that NAMESRV_ADDR names.
'use strict';

const assert = require('node:assert/strict');
const { randomUUID } = require('node:crypto');
const { describe, it } = require('node:test');
const { setTimeout: sleep } = require('node:timers/promises');
const { isDeepStrictEqual, promisify } = require('node:util');
const execFile = promisify(require('node:child_process').execFile);
const { Consumer, Message, Producer } = require('ali-ons');

// Enough bodies for round-robin sends to reach every queue and every write front.
const round = prefix => Array.from({ length: 16 }, (_, n) => `${prefix}-${n}`);

function client(Kind, options) {
  const made = new Kind({
    nameSrv: process.env.NAMESRV_ADDR.split(';'),
    // Required, though used only to find name servers.
    httpclient: {},
    instanceName: randomUUID(),
    heartbeatBrokerInterval: 2000,
    rebalanceInterval: 1000,
    sendMsgTimeout: 30_000,
    retryTimesWhenSendFailed: 0,
    ...options,
  });
  return made.on('error', error => console.error(error.message));
}

async function newTopic() {
  const topic = `node-${randomUUID()}`;
  await execFile('python3', ['-m', 'harness.admin', topic]);
  return topic;
}

async function sendRound(topic, tag, change = () => {}) {
  for (const text of round(tag)) {
    const message = new Message(topic, tag, text);
    change(message);
    assert.equal((await producer.send(message)).sendStatus, 'SEND_OK');
  }
}

// Starts a push consumer, and returns a list that collects the delivered messages.
function listen(topic, { expression = '*', fails = false, ...options } = {}) {
  const given = [];
  const consumer = client(Consumer, { consumerGroup: topic, consumeFromWhere: 'CONSUME_FROM_FIRST_OFFSET', ...options });
  consumer.subscribe(topic, expression, async message => {
    given.push({ text: message.body.toString(), times: message.reconsumeTimes, at: Date.now() });
    if (fails) throw new Error('on purpose');
  });
  return given;
}

async function awaitGiven(given, ...prefixes) {
  const expected = new Set(prefixes.flatMap(round));
  const seen = () => new Set(given.map(each => each.text));
  const deadline = Date.now() + 90_000;
  while (!isDeepStrictEqual(seen(), expected) && Date.now() < deadline) await sleep(100);
  assert.deepEqual(seen(), expected);
}

const producer = client(Producer, { producerGroup: 'node-producer' });

describe('ali-ons', { concurrency: true }, () => {
  it('sends, and pushes by tags', async () => {
    const topic = await newTopic();
    for (const tag of ['red', 'green', 'blue']) await sendRound(topic, tag);
    await awaitGiven(listen(topic, { expression: 'red || blue' }), 'red', 'blue');
  });

  it('filters by SQL92', async () => {
    const topic = await newTopic();
    await sendRound(topic, 'cheap', message => { message.properties.price = '9'; });
    await sendRound(topic, 'dear', message => { message.properties.price = '10'; });
    await awaitGiven(listen(topic, { expression: { expressionType: 'SQL92', subString: 'price > 9' } }), 'dear');
  });

  it('broadcasts', async () => {
    const topic = await newTopic();
    await sendRound(topic, 'm');
    await awaitGiven(listen(topic, { isBroadcast: true }), 'm');
    await awaitGiven(listen(topic, { isBroadcast: true }), 'm');
  });

  it('delays by level', async () => {
    const topic = await newTopic();
    const given = listen(topic);
    await sendRound(topic, 'now');
    await awaitGiven(given, 'now');
    const sent = Date.now();
    await sendRound(topic, 'later', message => { message.delayTimeLevel = 2; });
    await awaitGiven(given, 'now', 'later');
    assert.deepEqual(given.filter(each => each.text.startsWith('later') && each.at < sent + 4950), []);
  });

  it('retries, then makes dead letters', async () => {
    const topic = await newTopic();
    await sendRound(topic, 'm');
    const given = listen(topic, { fails: true, maxReconsumeTimes: 1 });
    await awaitGiven(listen(`%DLQ%${topic}`, { consumerGroup: await newTopic() }), 'm');
    await awaitGiven(given.filter(each => each.times === 1), 'm');
  });
});
