//! A watch channel for openraft that wakes its receivers in the order in which they began to wait. tokio's channel wakes
//! them in a random order, so a run could not be reproduced with it.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Poll, Waker};

use openraft_rt::watch::{RecvError, SendError, Watch, WatchReceiver, WatchSender};
use parking_lot::{Mutex, RwLock, RwLockReadGuard};

pub struct OrderedWatchChannel;

impl Watch for OrderedWatchChannel {
    type Sender<T: Send + Sync> = OrderedWatchSender<T>;
    type Receiver<T: Send + Sync> = OrderedWatchReceiver<T>;
    type Ref<'a, T: Send + 'a> = RwLockReadGuard<'a, T>;

    fn channel<T: Send + Sync>(value: T) -> (OrderedWatchSender<T>, OrderedWatchReceiver<T>) {
        let state = WatchChannelState { version: 0, senders: 1, waiting: Vec::new() };
        let sender = OrderedWatchSender(Arc::new(SharedWatchValue {
            value: RwLock::new(value),
            state: Mutex::new(state),
        }));
        let receiver = sender.subscribe();
        (sender, receiver)
    }
}

struct SharedWatchValue<T> {
    value: RwLock<T>,
    state: Mutex<WatchChannelState>,
}

struct WatchChannelState {
    version: u64,
    senders: usize,
    waiting: Vec<Waker>,
}

pub struct OrderedWatchSender<T>(Arc<SharedWatchValue<T>>);

impl<T: Send + Sync> WatchSender<OrderedWatchChannel, T> for OrderedWatchSender<T> {
    fn send(&self, value: T) -> Result<(), SendError<T>> {
        let has_receiver = Arc::strong_count(&self.0) > self.0.state.lock().senders;
        if !has_receiver {
            return Err(SendError(value));
        }
        self.send_if_modified(|current| {
            *current = value;
            true
        });
        Ok(())
    }

    fn send_if_modified<F: FnOnce(&mut T) -> bool>(&self, modify: F) -> bool {
        let is_modified = modify(&mut self.0.value.write());
        if is_modified {
            let mut state = self.0.state.lock();
            state.version += 1;
            state.waiting.drain(..).for_each(Waker::wake);
        }
        is_modified
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.0.value.read()
    }

    fn subscribe(&self) -> OrderedWatchReceiver<T> {
        OrderedWatchReceiver { channel: Arc::clone(&self.0), seen_version: self.0.state.lock().version }
    }
}

impl<T> Clone for OrderedWatchSender<T> {
    fn clone(&self) -> Self {
        self.0.state.lock().senders += 1;
        Self(Arc::clone(&self.0))
    }
}

impl<T> Drop for OrderedWatchSender<T> {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.senders -= 1;
        if state.senders == 0 {
            state.waiting.drain(..).for_each(Waker::wake);
        }
    }
}

pub struct OrderedWatchReceiver<T> {
    channel: Arc<SharedWatchValue<T>>,
    seen_version: u64,
}

impl<T: Send + Sync> WatchReceiver<OrderedWatchChannel, T> for OrderedWatchReceiver<T> {
    async fn changed(&mut self) -> Result<(), RecvError> {
        poll_fn(|context| {
            let mut state = self.channel.state.lock();
            if state.version != self.seen_version {
                self.seen_version = state.version;
                return Poll::Ready(Ok(()));
            }
            if state.senders == 0 {
                return Poll::Ready(Err(RecvError(())));
            }
            if !state.waiting.iter().any(|waker| waker.will_wake(context.waker())) {
                state.waiting.push(context.waker().clone());
            }
            Poll::Pending
        })
        .await
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.channel.value.read()
    }

    fn borrow_and_update(&mut self) -> RwLockReadGuard<'_, T> {
        self.seen_version = self.channel.state.lock().version;
        self.channel.value.read()
    }
}

impl<T> Clone for OrderedWatchReceiver<T> {
    fn clone(&self) -> Self {
        Self { channel: Arc::clone(&self.channel), seen_version: self.seen_version }
    }
}
