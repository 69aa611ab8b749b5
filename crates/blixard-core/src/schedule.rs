//! Due times. They depend on the time zone data in this program, so `apply` never computes one.

pub mod backups;
pub mod cron;
pub mod upkeep;
