//! What a host does with the VMs assigned to it: the plan that reconciles them with the running units, and the systemd
//! units, shares and disk images that they need.

pub mod assessment;
pub mod attach;
pub mod console_tail;
pub mod convergence;
pub mod failure;
pub mod images;
pub mod lease;
pub(crate) mod paths;
pub mod reconcile;
pub mod shares;
pub mod unit;
