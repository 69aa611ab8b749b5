//! openraft's async runtime: tokio, with random numbers and a wake order that a simulation can reproduce.
//!
//! openraft gets its election timeouts and clock phase from a runtime function without arguments, so the seed must be
//! thread-local. A simulation runs all nodes on one thread and calls [`draw_from_seed`]. Otherwise the numbers come
//! from the operating system.

// Allow openraft's deprecated re-export, which avoids a direct dependency on the crate that openraft re-exports from.
#![allow(deprecated)]

use std::cell::Cell;
use std::future::Future;
use std::time::Duration;

use openraft::AsyncRuntime;
use openraft::impls::TokioRuntime;
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

thread_local! {
    static SEED: Cell<Option<u64>> = const { Cell::new(None) };
}

/// Seeds all of Raft's random numbers on this thread. Only for single-threaded simulations, because real peers need
/// different election timeouts.
pub fn draw_from_seed(seed: u64) {
    SEED.set(Some(seed));
}

/// tokio with seedable random numbers and a deterministic watch channel.
#[derive(Debug)]
pub(crate) struct Runtime(TokioRuntime);

impl AsyncRuntime for Runtime {
    type JoinError = <TokioRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: Send + 'static> = <TokioRuntime as AsyncRuntime>::JoinHandle<T>;
    type Sleep = <TokioRuntime as AsyncRuntime>::Sleep;
    type Instant = <TokioRuntime as AsyncRuntime>::Instant;
    type TimeoutError = <TokioRuntime as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + Send> = <TokioRuntime as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = SmallRng;
    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Watch = crate::watched::Watched;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: Send + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + Send + 'static,
        T::Output: Send + 'static,
    {
        TokioRuntime::spawn(future)
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        TokioRuntime::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        TokioRuntime::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + Send>(duration: Duration, future: F) -> Self::Timeout<R, F> {
        TokioRuntime::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + Send>(
        deadline: Self::Instant,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout_at(deadline, future)
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(join_error)
    }

    fn thread_rng() -> SmallRng {
        let Some(seed) = SEED.get() else { return SmallRng::from_rng(&mut rand::rng()) };
        let mut numbers = SmallRng::seed_from_u64(seed);
        // Advance the seed, so that the next caller gets different numbers.
        SEED.set(Some(numbers.random()));
        numbers
    }

    fn new(threads: usize) -> Self {
        Self(TokioRuntime::new(threads))
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        self.0.block_on(future)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn three() -> Vec<u64> {
        (0..3).map(|_| Runtime::thread_rng().random()).collect()
    }

    #[test]
    fn seed_makes_random_numbers_reproducible() {
        let unseeded = (three(), three());
        draw_from_seed(7);
        let first = three();
        let second = three();
        draw_from_seed(7);

        assert_eq!(three(), first);
        assert_ne!(first, second);
        assert_ne!(unseeded.0, unseeded.1);
    }
}
