//! Traffic of the gRPC client for Rust. clients/grpc_traffic.py describes the arguments and the
//! output.

use std::env;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use rocketmq::conf::{ClientOption, ProducerOption, SimpleConsumerOption};
use rocketmq::error::ClientError;
use rocketmq::model::common::{FilterExpression, FilterType};
use rocketmq::model::message::{MessageBuilder, MessageView};
use rocketmq::model::transaction::{Transaction, TransactionResolution};
use rocketmq::{Producer, SimpleConsumer};
use tokio::time::sleep;

const KEYS: usize = 8;
const DELAY_SECONDS: i64 = 3;
const PAUSE_AFTER_ERROR: Duration = Duration::from_millis(50);

struct Flow {
    name: String,
    topic: String,
    senders: usize,
    pause: Duration,
    producer: Producer,
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments: Vec<String> = env::args().collect();
    for argument in &arguments[2..] {
        let words: Vec<&str> = argument.split(':').collect();
        let name = words[0].to_owned();
        let topic = format!("{}-{name}", arguments[1]);
        if name != "flood" {
            start_consumer(format!("{name}-receive"), topic.clone()).await?;
        }
        let flow = Arc::new(Flow {
            producer: start_producer(&topic).await?,
            senders: words[1].parse()?,
            pause: Duration::from_millis(words[2].parse()?),
            name,
            topic,
        });
        for first in 0..flow.senders {
            tokio::spawn(flow.clone().repeat(first));
        }
    }
    std::future::pending().await
}

fn client_options() -> ClientOption {
    let mut options = ClientOption::default();
    options.set_access_url(env::var("GRPC_ADDR").unwrap().replace(';', ","));
    options.set_enable_tls(env::var("CLIENT_TLS").is_ok());
    if let (Ok(user), Ok(password)) = (env::var("GRPC_USER"), env::var("GRPC_PASSWORD")) {
        options.set_access_key(user);
        options.set_secret_key(password);
    }
    options
}

async fn start_producer(topic: &str) -> Result<Producer, ClientError> {
    let mut options = ProducerOption::default();
    options.set_topics(vec![topic]);
    let check = Box::new(|_, message| match delivered("check-back", &message) % 2 {
        0 => TransactionResolution::COMMIT,
        _ => TransactionResolution::ROLLBACK,
    });
    let mut producer = Producer::new_transaction_producer(options, client_options(), check)?;
    producer.start().await?;
    Ok(producer)
}

/// Starts a simple consumer. This client has no push consumer.
async fn start_consumer(role: String, topic: String) -> Result<(), ClientError> {
    let mut options = SimpleConsumerOption::default();
    options.set_topics(vec![&topic]);
    options.set_consumer_group(&topic);
    let mut consumer = SimpleConsumer::new(options, client_options())?;
    consumer.start().await?;
    tokio::spawn(async move {
        loop {
            if let Err(error) = receive(&consumer, &role, &topic).await {
                eprintln!("{error}");
                sleep(PAUSE_AFTER_ERROR).await;
            }
        }
    });
    Ok(())
}

async fn receive(consumer: &SimpleConsumer, role: &str, topic: &str) -> Result<(), ClientError> {
    let all = FilterExpression::new(FilterType::Tag, "*");
    for message in consumer.receive(topic, &all).await? {
        delivered(role, &message);
        consumer.ack(&message).await?;
    }
    Ok(())
}

impl Flow {
    async fn repeat(self: Arc<Self>, first: usize) {
        let role = format!("{}-send", self.name);
        for number in (first..).step_by(self.senders) {
            let begun = now_ms();
            if let Err(error) = self.send(number).await {
                report(
                    &role,
                    begun,
                    number,
                    &format!("failed {:?}", error.to_string()),
                );
                sleep(PAUSE_AFTER_ERROR).await;
            } else {
                report(&role, begun, number, "ok -");
            }
            sleep(self.pause).await;
        }
    }

    async fn send(&self, number: usize) -> Result<(), ClientError> {
        let body = number.to_string().into_bytes();
        let message = MessageBuilder::builder()
            .set_topic(&self.topic)
            .set_body(body);
        let message = match self.name.as_str() {
            "ordered" => message.set_message_group(format!("key-{}", number % KEYS)),
            "delayed" => message.set_delivery_timestamp(now_ms() / 1000 + 1 + DELAY_SECONDS),
            "transactions" => {
                let message = message.enable_transaction().build()?;
                let transaction = self.producer.send_transaction_message(message).await?;
                return match number % 4 {
                    0 => transaction.commit().await,
                    1 => transaction.rollback().await,
                    _ => Ok(()),
                };
            }
            _ => message,
        };
        self.producer.send(message.build()?).await.map(drop)
    }
}

fn delivered(role: &str, message: &MessageView) -> usize {
    let number = String::from_utf8_lossy(message.body()).parse().unwrap();
    report(role, now_ms(), number, "ok -");
    number
}

fn report(role: &str, begun: i64, number: usize, outcome: &str) {
    println!("event {role} {begun} {} {number} {outcome}", now_ms());
}

fn now_ms() -> i64 {
    UNIX_EPOCH.elapsed().unwrap().as_millis() as i64
}
