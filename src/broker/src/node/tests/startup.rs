//! Start and shutdown of a node.

use futures_util::future::join_all;
use quorumlog_client::Connector;
use quorumlog_runtime::env::{Files, Net};

use super::group::{Mode, member};
use super::*;
use crate::node::StartError;

async fn start(
    files: &FaultyFiles,
    net: &MemoryNet,
    lines: &str,
) -> Result<RunningNode, StartError> {
    node::start(parse(lines), Env::in_memory(files.clone(), net), options()).await
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_port_conflict_fails_the_start_and_shutdown_closes_the_port() {
    let (files, net) = (FaultyFiles::new(1), MemoryNet::default());
    let (address, lines) = ("127.0.0.1:5000", "listenPort=5000");
    let taken = net.listen(address).await.unwrap();

    let error = start(&files, &net, lines).await.err().unwrap();
    assert!(matches!(error, StartError::Listen(_)), "{error}");
    assert!(!files.exists(DIR.as_ref()).unwrap(), "a file was created");

    drop(taken);
    let running = start(&files, &net, lines).await.unwrap();
    let connector = Connector::new(Arc::new(net), TIMEOUT);
    let mut connection = connector.connect(address).await.unwrap();
    connection.runtime_info().await.unwrap();

    running.shutdown().await;
    timeout(TIMEOUT, connection.closed()).await.unwrap();
    assert!(connector.connect(address).await.is_err());
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn an_unreadable_segment_fails_the_start_with_the_advice_to_mount_again() {
    let files = FaultyFiles::new(1);
    let running = start(&files, &MemoryNet::default(), "").await.unwrap();
    tokio::time::sleep(TIMEOUT).await;
    running.shutdown().await;
    let log = std::path::Path::new(DIR).join("log");
    let names = files.list(&log).unwrap();
    let newest = names.iter().rfind(|name| name.ends_with(".seg")).unwrap();
    files.make_unreadable(&log.join(newest));

    let started = start(&files, &MemoryNet::default(), "").await;
    let error = started.err().unwrap().to_string();
    assert!(error.contains("mount it again"), "{error}");
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_new_slave_without_a_name_server_does_not_start() {
    let (files, net) = (FaultyFiles::new(1), MemoryNet::default());
    let started = start(&files, &net, "brokerRole=SLAVE\nbrokerId=1").await;
    assert!(matches!(started, Err(StartError::NoNameServer)));
}

/// RocketMQ's name server closes an idle connection, which would be logged as a lost registration.
#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn no_connection_is_opened_for_a_write_front_that_does_not_exist() {
    let (files, net) = (FaultyFiles::new(1), MemoryNet::default());
    let name_server = net.listen("10.0.0.1:9876").await.unwrap();
    let lines = "writeFronts=false\nnamesrvAddr=10.0.0.1:9876";
    let running = start(&files, &net, lines).await.unwrap();

    let first = timeout(TIMEOUT, name_server.accept()).await.unwrap();
    let second = timeout(Duration::from_secs(1), name_server.accept()).await;
    for accepted in [first].into_iter().chain(second) {
        let (mut connection, _) = accepted.unwrap();
        let request = timeout(TIMEOUT, connection.read_u8()).await;
        request.expect("a request on every connection").unwrap();
    }
    running.shutdown().await;
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn no_task_survives_a_shutdown_and_no_exit_is_fatal() {
    for mode in [Mode::DLedger, Mode::MasterSlave] {
        let (net, (fatal, reasons)) = (MemoryNet::default(), std::sync::mpsc::channel());
        let start = |node| {
            let (mut config, fatal) = (member(mode, node, ""), fatal.clone());
            config.web = Config::parse("", "test").unwrap().web;
            config.web.as_mut().unwrap().port = Some(0);
            let mut options = options();
            options.on_fatal = Box::new(move |reason| fatal.send(reason).unwrap());
            node::start(config, Env::in_memory(FaultyFiles::new(1), &net), options)
        };
        let nodes = join_all((0..3).map(start)).await;
        tokio::time::sleep(TIMEOUT).await;
        let dial = |address| net.dial(LOCAL_CALLER, address).unwrap();
        let mut client = Client::new(dial("127.0.0.1:10100"));
        let _grpc = dial("127.0.0.1:10102");
        client.topic("t").await;
        client.heartbeat("c1", "t", "*").await;
        let long_poll = pull("0", "2", "5");
        client.ask(code::PULL_MESSAGE, &long_poll, "").await;
        tokio::time::sleep(ms(100)).await;

        for node in nodes {
            node.unwrap().shutdown().await;
        }
        // Detached tasks end with their timers, such as the delay before a campaign.
        tokio::time::sleep(ms(1000)).await;
        let runtime = tokio::runtime::Handle::current();
        assert_eq!(runtime.metrics().num_alive_tasks(), 0, "{mode:?}");
        assert_eq!(reasons.try_recv().ok(), None, "{mode:?}");
    }
}
