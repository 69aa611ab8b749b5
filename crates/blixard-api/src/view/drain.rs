//! Where a VM would go if its host were drained.

use blixard_model::alike;

use crate::v1::NodeVerdict;
use crate::v1::node_verdict::Verdict;

/// The best other host, or why there is none.
pub fn drain_target(verdicts: Vec<NodeVerdict>, drained: &str, shows_all: bool) -> Result<String, String> {
    let mut refusals = Vec::new();
    // The scheduler lists eligible nodes first, by descending score, so the first eligible one is the best.
    for other in verdicts.into_iter().filter(|other| other.name != drained) {
        match other.verdict {
            Some(Verdict::Refusal(refusal)) => refusals.push((other.name, refusal)),
            _ => return Ok(other.name),
        }
    }
    if refusals.is_empty() {
        return Err("there is no other node".to_owned());
    }
    let mut parts = Vec::new();
    for group in alike::group(refusals, shows_all, |(_, reason)| alike::pattern(reason, &[])) {
        let others = group.others_text(|(node, _)| node).map(|others| format!(" ({others})"));
        let (node, reason) = group.first;
        parts.push(format!("{node}: {reason}{}", others.unwrap_or_default()));
    }
    Err(parts.join("; "))
}
