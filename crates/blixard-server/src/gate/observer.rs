//! Reports the latency and the result of each call, for metrics.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use blixard_core::access::methods::Method;
use tokio::time::Instant;
use tonic::Code;

/// Observes the calls that pass the gate or that it refuses, except internal calls and unknown methods. It must not
/// block.
pub trait CallObserver: Send + Sync + 'static {
    /// The handler has begun its response.
    fn responded(&self, method: &'static Method, latency: Duration);

    /// Called exactly once for each call.
    fn finished(&self, method: &'static Method, code: Code);

    /// A call exceeded its caller's rate limit.
    fn rate_limited(&self);
}

/// One call in progress. Dropping it before its result is known reports it as cancelled.
pub(super) struct ObservedCall {
    observer: Option<Arc<dyn CallObserver>>,
    method: &'static Method,
    began: Instant,
    is_finished: AtomicBool,
}

impl ObservedCall {
    pub(super) fn begin(observer: Option<Arc<dyn CallObserver>>, method: &'static Method) -> Self {
        Self { observer, method, began: Instant::now(), is_finished: AtomicBool::new(false) }
    }

    pub(super) fn responded(&self) {
        if let Some(observer) = &self.observer {
            observer.responded(self.method, self.began.elapsed());
        }
    }

    /// Reports that the gate refused the call.
    pub(super) fn refused(&self, code: Code) {
        if let Some(observer) = &self.observer
            && code == Code::ResourceExhausted
        {
            observer.rate_limited();
        }
        self.finished(code);
    }

    /// Only the first result counts.
    pub(super) fn finished(&self, code: Code) {
        if let Some(observer) = &self.observer
            && !self.is_finished.swap(true, Ordering::Relaxed)
        {
            observer.finished(self.method, code);
        }
    }
}

impl Drop for ObservedCall {
    fn drop(&mut self) {
        self.finished(Code::Cancelled);
    }
}
