//! Start and shutdown of a node with real ports.

use super::*;
use crate::client::Connector;
use crate::node::StartError;

async fn start(dir: &std::path::Path, lines: &str) -> Result<RunningNode, StartError> {
    let text = format!(
        "brokerIP1=127.0.0.1\nbindAddress=127.0.0.1\nnamesrvListenPort=0\nwriteFronts=false\n\
         vipChannelEnabled=false\nmetricsExporterType=DISABLE\nstorePathRootDir={}\n{lines}",
        dir.display()
    );
    let config = Config::parse(&text, "test.conf").unwrap();
    node::start(config, Env::real(), options(true)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_port_conflict_fails_the_start_and_shutdown_closes_the_port() {
    let dir = tempfile::tempdir().unwrap();
    let taken = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = taken.local_addr().unwrap();
    let lines = format!("listenPort={}", address.port());

    let error = start(dir.path(), &lines).await.err().unwrap();
    assert!(matches!(error, StartError::Listen(_)), "{error}");
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);

    drop(taken);
    let running = start(dir.path(), &lines).await.unwrap();
    let (connector, address) = (
        Connector::new(Env::real().net, TIMEOUT),
        address.to_string(),
    );
    let mut connection = connector.connect(&address).await.unwrap();
    connection.runtime_info().await.unwrap();

    running.shutdown().await;
    timeout(TIMEOUT, connection.closed()).await.unwrap();
    assert!(connector.connect(&address).await.is_err());
}

#[tokio::test]
async fn a_new_slave_without_a_name_server_does_not_start() {
    let dir = tempfile::tempdir().unwrap();
    let lines = "brokerIP1=127.0.0.1\nbrokerRole=SLAVE\nbrokerId=1\nstorePathRootDir=";
    let config = Config::parse(&format!("{lines}{}", dir.path().display()), "test.conf");

    let started = node::start(config.unwrap(), Env::real(), options(false)).await;
    assert!(matches!(started, Err(StartError::NoNameServer)));
}

/// RocketMQ's name server closes an idle connection, which would be logged as a lost registration.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_connection_is_opened_for_a_write_front_that_does_not_exist() {
    let dir = tempfile::tempdir().unwrap();
    let name_server = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let lines = format!(
        "brokerIP1=127.0.0.1\nwriteFronts=false\nnamesrvAddr={}\nstorePathRootDir={}",
        name_server.local_addr().unwrap(),
        dir.path().display()
    );

    let config = Config::parse(&lines, "test.conf").unwrap();
    let running = node::start(config, Env::real(), options(false))
        .await
        .unwrap();

    let (first, _) = timeout(TIMEOUT, name_server.accept())
        .await
        .unwrap()
        .unwrap();
    let second = timeout(Duration::from_secs(1), name_server.accept()).await;
    for connection in [Some(first), second.ok().map(|it| it.unwrap().0)]
        .into_iter()
        .flatten()
    {
        let request = timeout(TIMEOUT, connection.peek(&mut [0])).await.map(drop);
        request.expect("a request on every connection");
    }
    running.shutdown().await;
}
