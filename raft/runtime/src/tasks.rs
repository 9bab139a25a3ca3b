//! Supervised tasks. Each has a name and an owner, and an unexpected exit is fatal: a node must not
//! keep serving without, for example, its delivery of timers.

use std::panic::{AssertUnwindSafe, resume_unwind};
use std::sync::{Arc, Weak};

use futures_util::FutureExt;
use parking_lot::Mutex;
use tokio::task::{JoinHandle, JoinSet};

/// The owner of a set of tasks. Dropping it aborts them.
pub struct Tasks(Arc<Owner>);

/// Adds tasks to a [`Tasks`] without keeping it alive. It does nothing once the owner has stopped.
#[derive(Clone)]
pub struct Spawner(Weak<Owner>);

struct Owner {
    /// `None` after the stop.
    running: Mutex<Option<JoinSet<()>>>,
    on_fatal: Box<dyn Fn(String) + Send + Sync>,
}

impl Tasks {
    /// Creates an owner that passes the reason for each unexpected exit to `on_fatal`.
    pub fn new(on_fatal: impl Fn(String) + Send + Sync + 'static) -> Tasks {
        Tasks(Arc::new(Owner {
            running: Mutex::new(Some(JoinSet::new())),
            on_fatal: Box::new(on_fatal),
        }))
    }

    /// Returns a handle for tasks that start later.
    pub fn handle(&self) -> Spawner {
        Spawner(Arc::downgrade(&self.0))
    }

    /// Starts a task that must run until it is stopped. A return or a panic is fatal.
    pub fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.handle().spawn(name, task);
    }

    /// Starts a task that may return. A panic is fatal.
    pub fn spawn_finite(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        self.handle().spawn_finite(name, task);
    }

    /// Aborts all tasks, and waits until they have released what they hold.
    pub async fn stop(&self) {
        let running = self.0.running.lock().take();
        running.unwrap_or_default().shutdown().await;
    }
}

impl Spawner {
    /// See [`Tasks::spawn`].
    pub fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        let spawner = self.clone();
        self.spawn_finite(name, task.map(move |()| spawner.fail(name, "ended")));
    }

    /// See [`Tasks::spawn_finite`].
    pub fn spawn_finite(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        let (spawner, task) = (self.clone(), AssertUnwindSafe(task.boxed()));
        if let Some(owner) = self.0.upgrade()
            && let Some(running) = &mut *owner.running.lock()
        {
            while running.try_join_next().is_some() {}
            running.spawn(async move {
                if let Err(panic) = task.catch_unwind().await {
                    spawner.fail(name, "panicked");
                    resume_unwind(panic);
                }
            });
        }
    }

    fn fail(&self, name: &str, how: &str) {
        // During a stop, a task can end because another one was aborted first.
        let owner = self.0.upgrade();
        if let Some(owner) = owner.filter(|owner| owner.running.lock().is_some()) {
            (owner.on_fatal)(format!(
                "the task `{name}` {how} unexpectedly. Restart the node, and report this bug"
            ));
        }
    }
}

/// Spawns a short task without an owner. It must end with one request, log entry or timer.
#[expect(clippy::disallowed_methods, reason = "callers state the end")]
pub fn detach<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(work)
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;

    #[tokio::test]
    async fn only_unexpected_exits_are_fatal_and_a_stop_ends_every_task() {
        let (fatal, reasons) = std::sync::mpsc::channel();
        let tasks = Tasks::new(move |reason| fatal.send(reason).unwrap());
        tasks.spawn("a", async {});
        tasks.spawn_finite("b", async {});
        tasks.spawn_finite("c", async { panic!("deliberate") });
        tasks.spawn("d", pending());
        tokio::task::yield_now().await;
        tasks.stop().await;
        tasks.spawn("late", pending());
        let reasons: Vec<String> = reasons.try_iter().collect();
        assert_eq!(reasons.len(), 2, "{reasons:?}");
        assert!(reasons[0].contains("`a` ended") && reasons[1].contains("`c` panicked"));
        let runtime = tokio::runtime::Handle::current();
        assert_eq!(runtime.metrics().num_alive_tasks(), 0);
    }
}
