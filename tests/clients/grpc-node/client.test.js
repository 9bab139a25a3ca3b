// The gRPC client for Node, at the first address of GRPC_ADDR. The client accepts only one.
'use strict';

// The client writes its log below HOME.
process.env.HOME = process.env.CLIENT_HOME;

const assert = require('node:assert/strict');
const { randomUUID } = require('node:crypto');
const { describe, it } = require('node:test');
const { setTimeout: sleep } = require('node:timers/promises');
const execFile = require('node:util').promisify(require('node:child_process').execFile);
const {
  ConsumeResult, FilterExpression, Producer, PushConsumer, SimpleConsumer,
} = require('rocketmq-client-nodejs');

// Values of the protocol's enums, which the package does not export.
const [SQL, UNKNOWN, COMMIT, ROLLBACK] = [2, 0, 1, 2];
// The invisible time of messages that are redelivered. It must outlast receiving and acknowledging
// a round.
const INVISIBLE_MS = 20_000;
const PATIENCE_MS = 90_000;
// Only the timeout differs from the defaults, for busy machines.
const OPTIONS = {
  endpoints: process.env.GRPC_ADDR.split(';')[0], namespace: '', requestTimeout: 30_000,
};

// Enough bodies for round-robin sends to reach every queue and every node.
const ROUND = 16;
const round = prefix => Array.from({ length: ROUND }, (_, n) => `${prefix}-${n + 10}`);
const texts = messages => messages.map(message => message.body.toString());

async function started(client) {
  await client.startup();
  return client;
}

// A topic and a group of the same name, with a producer.
class Fixture {
  name = `grpc-${randomUUID()}`;
  // The calls of the listeners.
  deliveries = [];

  static async start(messageType = 'NORMAL', group = {}) {
    const fixture = new Fixture();
    await execFile('python3', ['-m', 'harness.admin', fixture.name, messageType, JSON.stringify(group)]);
    const known = { checked: COMMIT, abandoned: ROLLBACK };
    const check = async message => known[`${message.body}`.split('-')[0]] ?? UNKNOWN;
    const options = { ...OPTIONS, topic: fixture.name, checker: { check } };
    fixture.producer = await started(new Producer(options));
    return fixture;
  }

  send(text, fields, transaction) {
    const message = { topic: this.name, body: Buffer.from(text), ...fields };
    return this.producer.send(message, transaction);
  }

  async sendRound(prefix, fields) {
    for (const text of round(prefix)) await this.send(text, fields);
  }

  consumer(filter = '*', topic = this.name, consumerGroup = this.name) {
    const subscriptions = new Map([[topic, filter]]);
    const options = { ...OPTIONS, consumerGroup, subscriptions, awaitDuration: 5000 };
    return started(new SimpleConsumer(options));
  }

  push(succeeds, filter = '*') {
    const consume = async message => {
      const text = message.body.toString();
      this.deliveries.push({ text, attempt: message.deliveryAttempt, at: Date.now() });
      return (await succeeds(text)) ? ConsumeResult.SUCCESS : ConsumeResult.FAILURE;
    };
    const subscriptions = new Map([[this.name, filter]]);
    const options = { consumerGroup: this.name, subscriptions, messageListener: { consume } };
    return started(new PushConsumer({ ...OPTIONS, ...options }));
  }

  // Waits for `count` calls of the listeners, and returns the bodies of all calls.
  async delivered(count) {
    for (const end = Date.now() + PATIENCE_MS; this.deliveries.length < count; await sleep(50)) {
      assert(Date.now() < end, `delivered only ${JSON.stringify(this.deliveries)}`);
    }
    return this.deliveries.map(delivery => delivery.text);
  }

  async deadLetters() {
    return texts(await receive(await this.consumer('*', `%DLQ%${this.name}`, `${this.name}-r`), 1));
  }
}

async function receive(consumer, count, acknowledge = true) {
  const [messages, invisibleMs] = [[], acknowledge ? 2 * PATIENCE_MS : INVISIBLE_MS];
  for (const end = Date.now() + PATIENCE_MS; messages.length < count && Date.now() < end; ) {
    for (const message of await consumer.receive(32, invisibleMs)) {
      assert(!message.corrupted);
      messages.push(message);
      if (acknowledge) await consumer.ack(message);
    }
  }
  return messages;
}

async function assertReceives(consumer, prefix, acknowledge) {
  const messages = await receive(consumer, ROUND, acknowledge);
  assert.deepEqual(texts(messages).sort(), round(prefix));
  return messages;
}

describe('rocketmq-client-nodejs', { concurrency: true }, () => {
  it('redelivers only unacknowledged messages', async () => {
    const fixture = await Fixture.start();
    const consumer = await fixture.consumer();
    await fixture.sendRound('done');
    const done = await assertReceives(consumer, 'done', false);
    await Promise.all(done.map(message => consumer.ack(message)));
    await fixture.sendRound('left');
    await assertReceives(consumer, 'left', false);
    for (const again of await assertReceives(consumer, 'left')) {
      assert.equal(again.deliveryAttempt, 2);
    }
  });

  it('keeps the fields of a message', async () => {
    const fixture = await Fixture.start();
    const fields = { tag: 'blue', keys: ['k1', 'k2'], properties: new Map([['city', '杭州']]) };
    const { messageId } = await fixture.send('grüße', fields);
    const [message] = await receive(await fixture.consumer(), 1);
    assert.deepEqual(
      [`${message.body}`, message.messageId, message.tag, message.keys],
      ['grüße', messageId, 'blue', ['k1', 'k2']]);
    assert.equal(message.properties.get('city'), '杭州');
  });

  // This client cannot decompress zlib, so the broker must.
  it('reads a compressed body of a remoting producer', async () => {
    const fixture = await Fixture.start();
    const script = `import zlib
from harness import admin
admin.send(admin.master()[1], "${fixture.name}", zlib.compress(b"text" * 2000), admin.ZLIB)`;
    await execFile('python3', ['-c', script]);
    const consumer = await fixture.consumer();
    assert.deepEqual(texts(await receive(consumer, 1)), ['text'.repeat(2000)]);
  });

  it('filters by SQL92', async () => {
    const fixture = await Fixture.start();
    const consumer = await fixture.consumer(new FilterExpression('price > 9', SQL));
    await fixture.sendRound('cheap', { properties: new Map([['price', '9']]) });
    await fixture.sendRound('dear', { properties: new Map([['price', '10']]) });
    await assertReceives(consumer, 'dear');
  });

  it('keeps the order of a message group', async () => {
    const fixture = await Fixture.start('FIFO');
    await fixture.sendRound('m', { messageGroup: 'one' });
    assert.deepEqual(texts(await receive(await fixture.consumer(), ROUND)), round('m'));
  });

  it('delays and recalls', async () => {
    const fixture = await Fixture.start('DELAY');
    const consumer = await fixture.consumer();
    for (const text of round('recalled')) {
      const { recallHandle } = await fixture.send(text, { delay: 10_000 });
      await fixture.producer.recallMessage(fixture.name, recallHandle);
    }
    const due = Date.now() + 11_000;
    await fixture.sendRound('kept', { deliveryTimestamp: new Date(due) });
    const first = await receive(consumer, 1);
    assert(Date.now() > due - 50, `early by ${due - Date.now()} ms`);
    const rest = await receive(consumer, ROUND - first.length);
    assert.deepEqual(texts([...first, ...rest]).sort(), round('kept'));
  });

  it('ends transactions, and answers check-backs', async () => {
    const fixture = await Fixture.start('TRANSACTION');
    const consumer = await fixture.consumer();
    const sendHalf = async text => {
      const transaction = fixture.producer.beginTransaction();
      await fixture.send(text, {}, transaction);
      return transaction;
    };
    for (const text of round('commit')) {
      await (await sendHalf('rollback')).rollback();
      await (await sendHalf(text)).commit();
    }
    await assertReceives(consumer, 'commit');
    for (const text of round('checked')) {
      await sendHalf('abandoned');
      await sendHalf(text);
    }
    await assertReceives(consumer, 'checked');
  });

  it('pushes by tag', async () => {
    const fixture = await Fixture.start();
    await fixture.push(() => true, 'blue');
    await fixture.sendRound('red', { tag: 'red' });
    await fixture.sendRound('blue', { tag: 'blue' });
    assert.deepEqual((await fixture.delivered(ROUND)).sort(), round('blue'));
  });

  it('retries until the message is a dead letter', async () => {
    const fixture = await Fixture.start();
    await fixture.push(() => false);
    await fixture.send('poison');
    assert.deepEqual(await fixture.deadLetters(), ['poison']);
    assert.deepEqual(fixture.deliveries.map(delivery => delivery.attempt), [1, 2]);
  });

  it('continues in order after a dead letter', async () => {
    const fixture = await Fixture.start('FIFO');
    await fixture.push(text => text !== 'm-15');
    await fixture.sendRound('m', { messageGroup: 'one' });
    assert.deepEqual(await fixture.delivered(ROUND + 1), [...round('m'), 'm-15'].sort());
    assert.deepEqual(await fixture.deadLetters(), ['m-15']);
  });

  it('gives a slow listener no duplicate', async () => {
    const fixture = await Fixture.start();
    await fixture.push(() => sleep(22_000, true));
    await fixture.send('slow');
    await fixture.delivered(1);
    await sleep(25_000);
    assert.deepEqual(await fixture.delivered(1), ['slow']);
  });
});
