//! Runs long computations without vipd's real-time priority, so that they take the processor neither from HAProxy nor from a
//! heartbeat.

mod worker;

use std::io;
use std::thread;

use thread_priority::{
    NormalThreadSchedulePolicy, ThreadPriority, ThreadPriorityValue, ThreadSchedulePolicy,
};

pub use self::worker::BackgroundWorker;

/// The value on the scale of `thread_priority` that stands for a nice value of 0.
const ORDINARY_PRIORITY: u8 = 47;

/// Runs `work` on a thread of its own, and waits for it. A thread cannot raise its priority again, so none is reused.
pub fn run<T: Send>(work: impl FnOnce() -> T + Send) -> io::Result<T> {
    thread::scope(|scope| {
        let thread = thread::Builder::new().name("background".to_owned()).spawn_scoped(scope, || {
            lower_priority();
            work()
        })?;
        Ok(thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    })
}

/// Like [`run`], for a task.
pub async fn spawn<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
    tokio::task::spawn_blocking(|| run(work)).await?
}

/// Gives the calling thread the priority of an ordinary process. If the kernel refuses, the work is still worth doing.
pub fn lower_priority() {
    let Ok(priority) = ThreadPriorityValue::try_from(ORDINARY_PRIORITY) else { return };
    let _ = thread_priority::set_thread_priority_and_policy(
        thread_priority::thread_native_id(),
        ThreadPriority::Crossplatform(priority),
        ThreadSchedulePolicy::Normal(NormalThreadSchedulePolicy::Other),
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_work_inherits_no_priority() {
        let batch = ThreadSchedulePolicy::Normal(NormalThreadSchedulePolicy::Batch);
        let own = thread_priority::thread_native_id();
        thread_priority::set_thread_priority_and_policy(own, ThreadPriority::Min, batch).unwrap();
        let policy = run(|| thread_priority::thread_schedule_policy().unwrap()).unwrap();
        assert_eq!(policy, ThreadSchedulePolicy::Normal(NormalThreadSchedulePolicy::Other));
    }
}
