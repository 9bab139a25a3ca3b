use futures_util::FutureExt;

use super::*;

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;

fn connect(pool: &Arc<Pool>, host: u8, id: u64) -> Recipient {
    let owner = Owner::of_address([10, 0, 0, host].into());
    Recipient::new(pool.clone(), owner, Some(id))
}

fn try_reserve(recipient: &Recipient, bytes: usize) -> Option<ResponseMemory> {
    let mut memory = ResponseMemory::new(Some(recipient.clone()));
    memory.try_grow(bytes).then_some(memory)
}

/// Reserves responses of `bytes` until the next one would wait.
fn fill(recipient: &Recipient, bytes: usize) -> Vec<ResponseMemory> {
    std::iter::from_fn(|| try_reserve(recipient, bytes)).collect()
}

async fn reserve(recipient: &Recipient, bytes: usize) -> ResponseMemory {
    let mut memory = ResponseMemory::new(Some(recipient.clone()));
    memory.wait(bytes).await;
    memory
}

fn assert_unused(pool: &Pool) {
    let state = pool.0.lock();
    assert_eq!((state.used, state.extra), (0, None));
    assert!(state.grants.is_empty() && state.held.is_empty() && state.queues.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_connection_holds_one_window_or_one_large_response() {
    let pool = Pool::new(64 * MIB);
    let client = connect(&pool, 1, 1);
    for (bytes, expected) in [(256 * KIB, 4), (600 * KIB, 1), (4 * MIB, 1)] {
        let held = fill(&client, bytes);
        assert_eq!(held.len(), expected, "{bytes}");
        assert!(try_reserve(&client, UNRESERVED_BYTES_MAX).is_some());
    }
    assert_unused(&pool);
}

#[tokio::test(start_paused = true)]
async fn slow_clients_leave_memory_for_a_prompt_client() {
    // The slow clients have this many addresses, from 0 on.
    for (hosts, prompt_host) in [(1, 0), (1, 255), (10, 255), (200, 255)] {
        let pool = Pool::new(32 * MIB);
        let slow = |id: u8| fill(&connect(&pool, id % hosts, id.into()), 256 * KIB);
        let _held: Vec<_> = (0..200).map(slow).collect();
        let prompt = connect(&pool, prompt_host, 1000);
        assert!(
            try_reserve(&prompt, 32 * KIB).is_some(),
            "{hosts} {prompt_host}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn the_addresses_take_turns_with_responses_that_the_pool_never_admits() {
    let pool = Pool::new(MIB);
    let clients = [1, 1, 1, 1, 2].map(|host| connect(&pool, host, 0));
    let order = &Mutex::new(Vec::new());
    let reads = clients.iter().enumerate().map(|(at, client)| async move {
        let _memory = reserve(client, 4 * MIB).await;
        order.lock().push(at);
        tokio::time::sleep(Duration::from_millis(1)).await;
    });
    futures_util::future::join_all(reads).await;
    assert_eq!(*order.lock(), [0, 1, 4, 2, 3]);
    assert_unused(&pool);
}

#[tokio::test(start_paused = true)]
async fn an_unread_response_leaves_the_pool_but_stays_in_its_window() {
    let pool = Pool::new(MIB);
    let [stalled, other] = [1, 2].map(|host| connect(&pool, host, host.into()));
    let begun = Instant::now();
    let unread = reserve(&stalled, 4 * MIB).await;
    let later = reserve(&other, 4 * MIB).await;
    assert_eq!(begun.elapsed(), Duration::from_secs(4));
    assert_eq!(pool.leased_bytes(), [(2, 4 << 20)].into());
    assert!(try_reserve(&stalled, 8 * KIB).is_none());
    drop((unread, later));
    assert_unused(&pool);
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_wait_holds_nothing() {
    let pool = Pool::new(MIB);
    let [one, other] = [1, 2].map(|host| connect(&pool, host, host.into()));
    for is_granted_first in [false, true] {
        let mut first = Some(reserve(&one, MIB).await);
        let mut waiting = Box::pin(reserve(&other, MIB));
        assert!(waiting.as_mut().now_or_never().is_none());
        first.take_if(|_| is_granted_first);
        drop((waiting, first));
        assert_unused(&pool);
        assert_eq!(other.window.available_permits(), WINDOW_BYTES);
    }
}

#[tokio::test(start_paused = true)]
async fn an_overdraft_ends_at_half_of_the_pool_and_earlier_for_one_address() {
    let pool = Pool::new(8 * MIB);
    for (hosts, expected) in [(1, 6), (100, 12)] {
        let overdraw = |id: u8| {
            let mut memory = ResponseMemory::new(Some(connect(&pool, id % hosts, id.into())));
            memory.try_overdraw(MIB).then_some(memory)
        };
        let held: Vec<_> = (0..100).map_while(overdraw).collect();
        assert_eq!(held.len(), expected);
    }
    assert_unused(&pool);
}
