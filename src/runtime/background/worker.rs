//! A thread for work that takes much memory, without vipd's real-time priority.
//!
//! Work that repeats has to stay on one thread, unlike that of [`super::spawn`]. glibc gives each new thread the next of its
//! arenas, of which there are eight for each core, and every arena keeps some megabytes of what was freed in it.

use std::sync::{Arc, mpsc};
use std::thread;

use parking_lot::Mutex;
use tokio::sync::oneshot;

type BackgroundJob = Box<dyn FnOnce() + Send>;

/// The thread starts with the first job, so a small site has none. It exits when the last clone is dropped.
#[derive(Clone, Default)]
pub struct BackgroundWorker(Arc<Mutex<Option<mpsc::Sender<BackgroundJob>>>>);

impl BackgroundWorker {
    /// Runs `work` after the earlier jobs. Returns `None` if the host has no thread to spare.
    pub async fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
        let (tx, result) = oneshot::channel();
        self.queue()?.send(Box::new(move || drop(tx.send(work())))).ok()?;
        result.await.ok()
    }

    /// Like [`Self::run`], for a thread that may block.
    pub fn run_blocking<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
        let (tx, result) = mpsc::channel();
        self.queue()?.send(Box::new(move || drop(tx.send(work())))).ok()?;
        result.recv().ok()
    }

    /// The queue needs no limit, because each caller waits for its job.
    fn queue(&self) -> Option<mpsc::Sender<BackgroundJob>> {
        let mut queue = self.0.lock();
        if queue.is_none() {
            let (tx, jobs) = mpsc::channel();
            thread::Builder::new().name("worker".to_owned()).spawn(move || serve(jobs)).ok()?;
            *queue = Some(tx);
        }
        queue.clone()
    }
}

fn serve(jobs: mpsc::Receiver<BackgroundJob>) {
    for job in jobs {
        // The unit raises the priority of all threads once vipd is ready, which may be after this one has started.
        super::lower_priority();
        job();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn all_jobs_share_one_thread() {
        let worker = BackgroundWorker::default();
        let first = worker.run(|| thread::current().id()).await.unwrap();
        assert_ne!(first, thread::current().id());
        assert_eq!(worker.run_blocking(|| thread::current().id()), Some(first));
        assert_eq!(worker.clone().run(|| thread::current().id()).await, Some(first));
    }
}
