//! Runs the contract tests of the tap and PCI ports against the real adapters.

#[cfg(test)]
mod fake_sysfs;
#[cfg(test)]
mod real_ip;
