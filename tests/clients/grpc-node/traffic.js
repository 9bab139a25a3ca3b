// Traffic of the gRPC client for Node. clients/grpc_traffic.py describes the arguments and the
// output.
'use strict';

const { setTimeout: sleep } = require('node:timers/promises');
const { ConsumeResult, Producer, PushConsumer } = require('rocketmq-client-nodejs');

const [KEYS, DELAY_MS] = [8, 3000];
// Values of the protocol's enum, which the package does not export.
const [COMMIT, ROLLBACK] = [1, 2];
const { GRPC_ADDR, GRPC_USER, GRPC_PASSWORD, CLIENT_TLS } = process.env;
const OPTIONS = {
  endpoints: GRPC_ADDR,
  namespace: '',
  sslEnabled: Boolean(CLIENT_TLS),
  sessionCredentials: GRPC_USER && { accessKey: GRPC_USER, accessSecret: GRPC_PASSWORD },
};

function report(role, begun, number, outcome) {
  console.log(`event ${role} ${begun} ${Date.now()} ${number} ${outcome}`);
}

function delivered(role, message) {
  report(role, Date.now(), message.body, 'ok -');
  return Number(message.body);
}

async function send(producer, flow, topic, number) {
  const message = { topic, body: Buffer.from(`${number}`) };
  if (flow === 'ordered') message.messageGroup = `key-${number % KEYS}`;
  if (flow === 'delayed') message.delay = DELAY_MS;
  const transaction = flow === 'transactions' ? producer.beginTransaction() : undefined;
  await producer.send(message, transaction);
  if (number % 4 === 0) await transaction?.commit();
  if (number % 4 === 1) await transaction?.rollback();
}

function startConsumer(role, name) {
  const consume = async message => {
    delivered(role, message);
    if (role === 'slow-receive') await sleep(60_000);
    return ConsumeResult.SUCCESS;
  };
  const options = { consumerGroup: name, subscriptions: new Map([[name, '*']]) };
  return new PushConsumer({ ...OPTIONS, ...options, messageListener: { consume } }).startup();
}

async function start(flow, senders, pause) {
  const topic = `${process.argv[2]}-${flow}`;
  if (flow !== 'flood') await startConsumer(`${flow}-receive`, topic);
  const check = async message => (delivered('check-back', message) % 2 ? ROLLBACK : COMMIT);
  const producer = new Producer({ ...OPTIONS, topic, checker: { check } });
  await producer.startup();
  const repeat = async first => {
    for (let number = first; ; number += senders) {
      const begun = Date.now();
      try {
        await send(producer, flow, topic, number);
        report(`${flow}-send`, begun, number, 'ok -');
      } catch (error) {
        report(`${flow}-send`, begun, number, `failed ${JSON.stringify(`${error}`)}`);
        await sleep(50);
      }
      if (pause) await sleep(pause);
    }
  };
  for (let first = 0; first < senders; first++) repeat(first);
}

for (const [flow, senders, pause] of process.argv.slice(3).map(word => word.split(':'))) {
  start(flow, Number(senders), Number(pause));
}
