//! A node that dies at a chosen system call: right before each kind of call that changes a file (P5).

use crate::scenario::prelude::*;

/// Every call by which the server changes its files, and how far up a later one is chosen.
const CALLS: [(&str, usize); 8] = [
    ("pwritev", 400),
    ("pwrite64", 60),
    ("fdatasync", 400),
    ("fsync", 20),
    ("rename", 12),
    ("unlink", 12),
    ("ftruncate", 12),
    ("fallocate", 12),
];
/// A node that has not come to the call by then does not come to it.
const REACHED_WITHIN: Duration = secs(8);

/// Of each kind of call the first ones, and `later` later ones.
pub async fn syscall_kill(run: &mut Run, first: usize, later: usize) -> Result {
    // Small segments and big messages: files are made, renamed and removed all the time.
    let setup = run.setup().with("mappedFileSizeCommitLog", "1048576");
    run.start(setup).await?;
    run.begin_load_of(|load| load.body = (1_024, 16_384));
    run.wait_acknowledged(100).await?;
    for (syscall, most) in CALLS {
        for nth in 1..=first {
            kill_at(run, syscall, nth).await?;
        }
        for _ in 0..later {
            let nth = first + 1 + run.rng.below(most);
            kill_at(run, syscall, nth).await?;
        }
    }
    Ok(())
}

/// One node, restarted so that it dies at its `nth` call, then restarted for good.
async fn kill_at(run: &mut Run, syscall: &str, nth: usize) -> Result {
    let at = run.rng.below(3);
    run.cluster.kill(&[at])?;
    let fault = SyscallFault::new(syscall, Effect::Kill).when(&nth.to_string());
    run.cluster[at].launch = fault.launch();
    run.cluster.spawn(at)?;
    let ended = run.cluster.wait_end(at, REACHED_WITHIN).await;
    run.cluster[at].launch = Launch::default();
    let name = format!("kill-at-{syscall}");
    match ended {
        Ok(status) => {
            let killed = std::os::unix::process::ExitStatusExt::signal(&status) == Some(9);
            run.require(killed, || {
                format!("n{at} ended with {status} at {syscall} {nth}")
            });
            drop(run.fault(&name, nth));
        }
        Err(ClusterError::Lasting { .. }) => {
            run.fault_skipped(&name, &format!("call {nth} was never reached"));
            run.cluster.kill(&[at])?;
        }
        Err(error) => return Err(error.into()),
    }
    run.cluster.restart_dead().await?;
    run.wait_acknowledged(5).await
}
