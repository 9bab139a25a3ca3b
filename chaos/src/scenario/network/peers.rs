//! Misbehaving peers and stale routes (N12 to N14): unknown callers on the peer port, corrupted
//! frames, and routes that name a former leader.

use std::collections::BTreeSet;

use super::strangers;
use crate::faults::proxy::Proxy;
use crate::requests::peer_handshake::{call, frame};
use crate::scenario::prelude::*;

/// How long a route may still name a former leader.
const ROUTES_AGREE_WITHIN: Duration = secs(10);
/// Time allowed for closing a connection after a corrupt frame.
const CUT_OFF_WITHIN: Duration = secs(10);
/// Time allowed for closing a connection after an invalid request. It must be below the 5 s after
/// which a node closes any silent connection.
const REJECTED_WITHIN: Duration = secs(3);

pub async fn strangers(run: &mut Run) -> Result {
    run.start_loaded(run.setup(), 200).await?;
    for at in 0..3 {
        strangers::require_refusals(run, at).await;
        nonsense(run, at).await?;
        run.wait_acknowledged_within(20, RECOVERS_WITHIN).await?;
    }
    Ok(())
}

/// Kills a member, completes a valid handshake in its place, sends an invalid request, and requires
/// the node to close the connection.
async fn nonsense(run: &mut Run, at: usize) -> Result {
    let _fault = run.fault("stranger", "nonsense");
    let (member, to) = (strangers::member(at), run.cluster[at].peer);
    run.cluster.kill(&[usize::from(member.from) - 1])?;
    let hello = member.frame();
    // The node rejects the id until it has noticed the end of the member's connection.
    let open = async || {
        let (answer, stream) = call(to, &hello).await;
        stream.ok_or(answer)
    };
    let mut stream = match retry(REJECTED_WITHIN, ms(20), open).await {
        Ok(stream) => stream,
        Err(answer) => {
            run.require(false, || format!("n{at} answered a member with {answer:?}"));
            return Ok(run.cluster.restart_dead().await?);
        }
    };
    let mut body = [0; 200];
    run.rng.fill(&mut body);
    // The frame type is an append, but the payload is random.
    let sent = stream.write_all(&frame(21, &body)).await;
    let mut rest = Vec::new();
    let closed = tokio::time::timeout(REJECTED_WITHIN, stream.read_to_end(&mut rest)).await;
    run.require(sent.is_err() || closed.is_ok(), || {
        format!("n{at} kept the connection of a peer that sent an invalid request")
    });
    Ok(run.cluster.restart_dead().await?)
}

pub async fn other_groups_node(run: &mut Run) -> Result {
    run.start_loaded(run.long_timeouts(), 200).await?;
    let leader = run.cluster.leader().await?;
    let victim = (leader + 1) % 3;
    run.cluster.kill(&[victim])?;
    let own = fs_err::read(&run.cluster[victim].file)?;
    let dir = run.dir.join("foreign").display().to_string();
    let keys = format!("dLegerGroup=foreign\nbrokerName=foreign\nstorePathRootDir={dir}");
    run.cluster[victim].configure(&keys)?;
    let foreign = run.fault("foreign-node", format!("n{victim}"));
    run.cluster.spawn(victim)?;
    run.wait_acknowledged(100).await?;
    sleep(secs(4)).await;
    let view = View::of(run.cluster[victim].address, secs(2)).await;
    run.cluster.kill(&[victim])?;
    fs_err::write(&run.cluster[victim].file, own)?;
    match view {
        Ok(view) => run.require(!view.leads && view.applied.unwrap_or(0) == 0, || {
            format!("a node of another group joined this one: {view:?}")
        }),
        Err(error) => run.fault_indeterminate("foreign-node", &error.to_string()),
    }
    run.end(foreign).await?;
    run.require_leader(leader).await
}

pub async fn flipped_bits(run: &mut Run) -> Result {
    // Bootstrap with the real addresses, because they are stored in the first entry, which must be
    // the same on all nodes.
    run.start(run.setup()).await?;
    run.cluster.kill(&[0, 1, 2])?;
    let site = run.site.clone();
    let real = |at: usize| SocketAddr::new(site.address(at), site.first_port(at) + 4);
    let proxied = |at: usize| SocketAddr::new(site.address(at), site.first_port(at) + 5);
    let mut proxies = Vec::new();
    for at in 0..3 {
        proxies.push(Proxy::start(proxied(at), real(at), run.seed + at as u64).await?);
        let peer = |other| {
            if other == at {
                format!("n{other}-{}", real(other))
            } else {
                format!("n{other}-{}", proxied(other))
            }
        };
        let peers = [0, 1, 2].map(peer).join(";");
        run.cluster[at].configure(&format!("dLegerPeers={peers}"))?;
    }
    run.cluster.restart_dead().await?;
    run.begin_load();
    run.wait_acknowledged(100).await?;
    for _ in 0..12 {
        let proxy = &proxies[run.rng.below(3)];
        flip_one(run, proxy).await?;
    }
    run.keep(proxies);
    Ok(())
}

/// Flips one bit in the proxied traffic, and requires that the connection is replaced.
async fn flip_one(run: &mut Run, proxy: &Proxy) -> Result {
    let (flipped, connections) = (proxy.flipped(), proxy.connections());
    proxy.flip_once();
    let has_flipped = async || ensure(proxy.flipped() != flipped, ());
    if retry(secs(3), ms(5), has_flipped).await.is_err() {
        // No large enough frame passed through this proxy.
        proxy.disarm();
        run.fault_skipped("flip", "no large enough frame passed through");
        return Ok(());
    }
    let flip = run.fault("flip", "one bit");
    let begun = Instant::now();
    let is_replaced = async || ensure(proxy.connections() > connections, ());
    let replaced = retry(CUT_OFF_WITHIN, ms(5), is_replaced).await;
    run.require_in_time(replaced.is_ok(), || {
        format!("a connection stayed open for {CUT_OFF_WITHIN:?} after a flipped bit")
    });
    run.measurement_ms("a damaged connection was replaced", begun.elapsed());
    drop(flip);
    run.wait_acknowledged_within(20, RECOVERS_WITHIN).await
}

pub async fn old_routes(run: &mut Run) -> Result {
    run.start_loaded(run.setup(), 200).await?;
    routes_agree(run, &[0, 1, 2]).await?;
    for cut_off in [false, true] {
        let old = run.cluster.leader().await?;
        // Killing the leader also kills its name server. The producers keep their old route.
        let fault = if cut_off {
            run.inject(Fault::Cut(isolated(old, 3))).await?
        } else {
            run.inject(Fault::Kill(vec![old])).await?
        };
        run.wait_acknowledged_within(100, RECOVERS_WITHIN).await?;
        routes_agree(run, &[(old + 1) % 3, (old + 2) % 3]).await?;
        sleep(secs(2)).await;
        run.end(fault).await?;
        routes_agree(run, &[0, 1, 2]).await?;
        sends_by_the_old_route(run, old).await?;
    }
    Ok(())
}

/// Waits until the name servers of `nodes` all name the actual leader.
async fn routes_agree(run: &mut Run, nodes: &[usize]) -> Result {
    let begun = Instant::now();
    wait_until(ROUTES_AGREE_WITHIN, async || {
        let leader = run.cluster.leader().await?;
        let wanted = BTreeSet::from([run.cluster[leader].address.to_string()]);
        let mut named = BTreeSet::new();
        for at in nodes {
            let named_by_it = leader_by_route(run, *at).await;
            named.insert(named_by_it.unwrap_or_else(|error| error.to_string()));
        }
        let lack = format!("the name servers of {nodes:?} name {named:?}, not {wanted:?}");
        ensure(named == wanted, violated(lack))
    })
    .await?;
    run.measurement_ms("the routes agreed", begun.elapsed());
    Ok(())
}

/// Returns the leader's address according to the route from node `at`.
async fn leader_by_route(run: &Run, at: usize) -> Result<String> {
    let name_server = run.cluster.connect_name_server(at).await?;
    let route = name_server.route(TOPIC).await.map_err(violated)?;
    let broker = route.broker(BROKER);
    let leader = broker.and_then(|broker| broker.broker_addrs.get(&0).cloned());
    Ok(leader.unwrap_or_else(|| "no leader".to_owned()))
}

/// Requires that the former leader forwards sends to the new leader, at the latest after a few
/// attempts. The checker verifies the error responses.
async fn sends_by_the_old_route(run: &mut Run, old: usize) -> Result {
    let now = run.cluster.leader().await?;
    if now == old {
        return Err(invalid(format!("n{old} leads again")));
    }
    let steady = run.begin_steady(old);
    let forwarded = steady.progress(1, secs(2)).await;
    steady.stop().await;
    run.require(forwarded, || {
        format!("n{old} forwarded no send to the leader n{now}")
    });
    Ok(())
}
