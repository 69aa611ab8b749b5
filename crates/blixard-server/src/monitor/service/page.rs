//! The search text and the paging that the lists of `MonitoringService` share.

use std::net::Ipv4Addr;

use blixard_api::v1::VmStatus;
use tonic::Status;

const LIMIT_DEFAULT: u32 = 50;
const LIMIT_MAX: u32 = 500;
/// A search runs while the state is locked, and its cost grows with the length of the text.
const SEARCH_MAX_BYTES: usize = 512;

/// Selects one page. A limit of 0 means the default, and a limit above the maximum means the maximum.
pub(super) fn page<T>(items: Vec<T>, offset: u64, limit: u32) -> impl Iterator<Item = T> {
    let limit = if limit == 0 { LIMIT_DEFAULT } else { limit.min(LIMIT_MAX) };
    items.into_iter().skip(usize::try_from(offset).unwrap_or(usize::MAX)).take(limit as usize)
}

/// A search text, and the values that it can stand for.
pub(super) struct Search {
    /// Without case and without surrounding spaces.
    text: String,
    pub(super) status: Option<VmStatus>,
    pub(super) address: Option<Ipv4Addr>,
    pub(super) port: Option<u16>,
    /// Set for a text such as `shop/`, which then matches only that tenant.
    pub(super) tenant: Option<blixard_model::TenantName>,
}

impl Search {
    pub(super) fn new(text: &str) -> Result<Self, Status> {
        if text.len() > SEARCH_MAX_BYTES {
            let text = format!("the search text has {} bytes; use at most {SEARCH_MAX_BYTES}", text.len());
            return Err(Status::invalid_argument(text));
        }
        let text = text.trim().to_lowercase();
        let status = VmStatus::from_str_name(&format!("VM_STATUS_{}", text.to_uppercase()));
        let tenant = text.strip_suffix('/').and_then(|name| name.parse().ok());
        Ok(Self { status, tenant, address: text.parse().ok(), port: text.parse().ok(), text })
    }

    /// An empty search occurs in every text.
    pub(super) fn occurs_in(&self, text: &impl ToString) -> bool {
        self.text.is_empty() || text.to_string().to_lowercase().contains(&self.text)
    }
}
