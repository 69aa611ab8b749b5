//! What a host does with its assignments: the reconcile plan, and the units, shares and images that it needs.

pub mod exit;
pub mod images;
pub mod kill;
pub(crate) mod paths;
pub mod reconcile;
pub mod shares;
pub mod unit;
