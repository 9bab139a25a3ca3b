//! Kills a node immediately before a chosen system call, for each kind of call that modifies a file
//! (P5).

use crate::scenario::prelude::*;

/// The system calls with which the server modifies files, each with the range from which the number
/// of the call that kills the node is chosen.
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
/// A call that is not reached within this time is skipped.
const REACHED_WITHIN: Duration = secs(8);

/// For each kind of call, kills a node at each of the `first` calls and at `later` random later
/// calls.
pub async fn syscall_kill(run: &mut Run, first: usize, later: usize) -> Result {
    // With small segments and large messages, files are constantly created, renamed and removed.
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

/// Restarts a random node so that it is killed at its `nth` call, and then restarts it normally.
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
                format!("n{at} exited with {status} at {syscall} {nth}")
            });
            drop(run.fault(&name, nth));
        }
        Err(ClusterError::StillRunning { .. }) => {
            run.fault_skipped(&name, &format!("call {nth} was never reached"));
            run.cluster.kill(&[at])?;
        }
        Err(error) => return Err(error.into()),
    }
    run.cluster.restart_dead().await?;
    run.wait_acknowledged(5).await
}
