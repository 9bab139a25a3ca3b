//! Measures the cost of an SQL92 filter per examined message: `cargo bench --bench sql`.

use std::hint::black_box;
use std::time::Instant;

use quorumlog_protocol::message::Properties;
use quorumlog_protocol::sql::Sql;

/// The properties that a Java producer and the broker add to each message, plus three user
/// properties.
const PROPERTIES: &str = "KEYS=order-1234567;UNIQ_KEY=7F0000010B5C18B4AAC27D3E5A1B0001;WAIT=true;\
                          TAGS=TagB;region=eu-west;amount=250;price=19.99;\
                          MSG_REGION=DefaultRegion;TRACE_ON=true;CLUSTER=DefaultCluster";
const ROUNDS: usize = 1_001;
const MESSAGES: u32 = 1_000;

fn main() {
    let properties = PROPERTIES.replace('=', "\x01").replace(';', "\x02");
    for text in [
        "amount > 100",
        "TAGS IS NOT NULL AND TAGS IN ('TagA', 'TagB') AND amount BETWEEN 0 AND 300 AND price < \
         20.0 AND region STARTSWITH 'eu'",
    ] {
        let sql = Sql::parse(text).expect("an expression");
        let mut rounds = [(); ROUNDS].map(|()| {
            let begun = Instant::now();
            for _ in 0..MESSAGES {
                assert!(sql.matches(Properties(black_box(properties.as_bytes()))));
            }
            begun.elapsed() / MESSAGES
        });
        rounds.sort();
        println!("{:?} a message (median): {text}", rounds[ROUNDS / 2]);
    }
}
