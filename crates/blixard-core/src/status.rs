//! The one word, and the reason, with which users see the condition of a VM, a deployment, a repository or a domain.

pub mod deployment;
pub mod gitops;
pub mod ingress;
pub mod vm;
