//! Polls SDK requests on a separate thread, so that they do not block the event loop.
//!
//! The SDK parses a whole response in a single poll of the request's future. Parsing takes about 10 µs per route, so a
//! page of large route tables could block the event loop for longer than a lease. Only the polling moves to another
//! thread, while connections and timers stay on the caller's runtime. If a swap later reuses a connection, its bytes
//! are therefore still written by the same thread that closes the gate.

use std::future::pending;
use std::mem::DropGuard;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

use parking_lot::Mutex;
use tokio::sync::Notify;

/// Polls futures on a thread of the blocking pool.
#[derive(Debug, Default)]
pub(super) struct FutureOffloader {
    /// Allows one poll at a time, so that 50 parallel reads do not start 50 threads.
    turn: tokio::sync::Mutex<()>,
}

impl FutureOffloader {
    /// Runs `future` to completion. The future must not block. Cancelling this call drops the future.
    pub(super) async fn run<F>(&self, future: F) -> F::Output
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let task = Arc::new(OffloadedFuture { future: Mutex::new(Some(Box::pin(future))) });
        // On drop, wait for a poll in progress and prevent further ones. Otherwise a poll could outlive the runtime, and
        // a timer panics if it is polled after its runtime has shut down.
        let _cancel = DropGuard::new(&task, |task| *task.future.lock() = None);
        let woken = Arc::new(OffloadedFutureWaker::default());
        loop {
            let task = Arc::clone(&task);
            let waker = Waker::from(Arc::clone(&woken));
            let polled = {
                let _turn = self.turn.lock().await;
                tokio::task::spawn_blocking(move || task.poll(&waker)).await
            };
            match polled {
                Ok(Poll::Ready(output)) => return output,
                Ok(Poll::Pending) => woken.0.notified().await,
                Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
                // The runtime is shutting down and will drop this task.
                Err(_) => pending().await,
            }
        }
    }
}

struct OffloadedFuture<F> {
    /// The future being polled, or `None` after cancellation.
    future: Mutex<Option<Pin<Box<F>>>>,
}

impl<F: Future> OffloadedFuture<F> {
    fn poll(&self, waker: &Waker) -> Poll<F::Output> {
        let mut future = self.future.lock();
        future.as_mut().map_or(Poll::Pending, |future| future.as_mut().poll(&mut Context::from_waker(waker)))
    }
}

#[derive(Default)]
struct OffloadedFutureWaker(Notify);

impl Wake for OffloadedFutureWaker {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::thread;
    use std::time::Duration;

    use tokio::sync::oneshot;

    use super::*;

    /// Tasks that the future spawns still run on the caller's thread.
    #[tokio::test]
    async fn only_the_future_changes_threads() {
        let threads = async {
            let of_task = tokio::spawn(async { thread::current().id() }).await.unwrap();
            (thread::current().id(), of_task)
        };
        let (of_future, of_task) = FutureOffloader::default().run(threads).await;
        assert_ne!(of_future, thread::current().id());
        assert_eq!(of_task, thread::current().id());
    }

    #[tokio::test]
    async fn no_poll_outlasts_a_cancellation() {
        static ENDED: AtomicBool = AtomicBool::new(false);
        let (begun, has_begun) = oneshot::channel();
        let slow_poll = async move {
            begun.send(()).unwrap();
            thread::sleep(Duration::from_millis(100));
            ENDED.store(true, Ordering::SeqCst);
            pending::<()>().await;
        };
        let offload = FutureOffloader::default();
        tokio::select! {
            () = offload.run(slow_poll) => panic!("it never ends"),
            _ = has_begun => {}
        }
        assert!(ENDED.load(Ordering::SeqCst));
    }
}
