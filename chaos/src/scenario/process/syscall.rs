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
/// A call that is not reached within this time is skipped, and so are the later calls of its kind.
const REACHED_WITHIN: Duration = secs(8);

/// For each kind of call, kills a node at each of the `first` calls and at `later` random later
/// calls.
pub async fn syscall_kill(run: &mut Run, first: usize, later: usize) -> Result {
    // With small segments and large messages, files are constantly created, renamed and removed.
    let setup = run.setup().with("mappedFileSizeCommitLog", "1048576");
    run.start(setup).await?;
    // The pace bounds the size of the log, which the final check reads into memory.
    run.begin_load_of(|load| (load.body, load.pace) = ((1_024, 16_384), ms(15)));
    run.wait_acknowledged(100).await?;
    for (syscall, most) in CALLS {
        let random = (0..later).map(|_| first + 1 + run.rng.below(most));
        let mut numbers: Vec<usize> = (1..=first).chain(random).collect();
        numbers.sort_unstable();
        for nth in numbers {
            if !kill_at(run, syscall, nth).await? {
                break;
            }
        }
    }
    Ok(())
}

/// Restarts a random node so that it is killed at its `nth` call, and then restarts it normally.
/// strace counts the calls of each thread separately. Returns whether the call was reached.
async fn kill_at(run: &mut Run, syscall: &str, nth: usize) -> Result<bool> {
    let at = run.rng.below(3);
    run.cluster.kill(&[at])?;
    let fault = SyscallFault::new(syscall, Effect::Kill).when(&nth.to_string());
    run.cluster[at].launch = fault.launch();
    run.cluster.spawn(at)?;
    let ended = run.cluster.wait_end(at, REACHED_WITHIN).await;
    run.cluster[at].launch = Launch::default();
    let name = format!("kill-at-{syscall}");
    let is_reached = ended.is_ok();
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
    run.wait_acknowledged(5).await?;
    Ok(is_reached)
}
