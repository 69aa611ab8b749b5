//! Runs the contract tests of the tap, PCI and volume ports against the real adapters.

#[cfg(test)]
mod fake_sysfs;
#[cfg(test)]
mod real_disk;
#[cfg(test)]
mod real_ip;
