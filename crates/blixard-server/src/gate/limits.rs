//! Rate limits, per caller and server.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::num::NonZeroU32;

use blixard_core::access::state::{RateLimit, UserName};
use blixard_model::NodeId;
use governor::clock::Clock as _;
use governor::{DefaultDirectRateLimiter, Quota, RateLimiter};
use parking_lot::Mutex;
use tonic::Status;

/// The gRPC metadata key for the time until a rate-limited call may be repeated.
const RETRY_AFTER: &str = "retry-after-ms";

/// The number of rate limits at which those of callers without a user are forgotten. Anyone can add addresses.
const ACCOUNTS_MAX: usize = 8192;

/// How many refusals of one caller are audited. Without a limit, a flood would push all other entries out of the log.
const AUDITED_REFUSALS: Quota =
    Quota::per_second(NonZeroU32::MIN).allow_burst(NonZeroU32::MIN.saturating_add(99));

/// Whose rate limit a call counts against.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Account {
    User(UserName),
    /// A uid on a node that acts as no user.
    Login(NodeId, u32),
    /// A client without a valid token.
    Address(Option<IpAddr>),
}

impl Account {
    pub(super) const fn user(self) -> Option<UserName> {
        match self {
            Self::User(user) => Some(user),
            _ => None,
        }
    }

    pub(super) const fn address(self) -> Option<IpAddr> {
        match self {
            Self::Address(address) => address,
            _ => None,
        }
    }
}

#[derive(Default)]
pub(super) struct Limits(Mutex<BTreeMap<Account, Bucket>>);

struct Bucket {
    limit: RateLimit,
    calls: DefaultDirectRateLimiter,
    refusals: DefaultDirectRateLimiter,
    /// Refusals since the last one that was audited.
    skipped: u64,
}

impl Bucket {
    fn new(limit: RateLimit) -> Self {
        // A higher rate would round the interval between calls down to zero.
        let rate = limit.per_second.min(NonZeroU32::MIN.saturating_add(999_999_999));
        let calls = RateLimiter::direct(Quota::per_second(rate).allow_burst(limit.burst));
        Self { limit, calls, refusals: RateLimiter::direct(AUDITED_REFUSALS), skipped: 0 }
    }
}

impl Limits {
    /// Counts one call. Fails with `RESOURCE_EXHAUSTED` and a retry time if it exceeds `limit`.
    pub(super) fn charge(&self, account: Account, limit: RateLimit) -> Result<(), Status> {
        let mut buckets = self.0.lock();
        if buckets.len() >= ACCOUNTS_MAX && !buckets.contains_key(&account) {
            buckets.retain(|account, _| account.user().is_some());
        }
        let bucket = buckets.entry(account).or_insert_with(|| Bucket::new(limit));
        if bucket.limit != limit {
            *bucket = Bucket::new(limit);
        }
        let Err(later) = bucket.calls.check() else { return Ok(()) };
        let wait = later.wait_time_from(bucket.calls.clock().now());
        drop(buckets);
        let wait_ms = u64::try_from(wait.as_micros().div_ceil(1000)).unwrap_or(u64::MAX).max(1);
        let mut status = Status::resource_exhausted(format!(
            "too many calls: the rate limit is {} per second; retry in {wait_ms} ms",
            limit.per_second
        ));
        status.metadata_mut().insert(RETRY_AFTER, wait_ms.into());
        Err(status)
    }

    /// Counts one refusal. If it should be audited, returns how many were not audited since the last one.
    pub(super) fn may_audit_refusal(&self, account: Account) -> Option<u64> {
        self.0.lock().get_mut(&account).map_or(Some(0), |bucket| {
            if bucket.refusals.check().is_ok() {
                return Some(std::mem::take(&mut bucket.skipped));
            }
            bucket.skipped += 1;
            None
        })
    }
}
