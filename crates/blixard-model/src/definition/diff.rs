//! Compares two definitions key by key.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::{Definition, RunnerFacts};

/// One changed key. An absent value is null.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Difference {
    /// As a flake writes it, such as `resources.memoryMib` or `volumes[0].sizeMib`.
    pub key: String,
    pub before: Value,
    pub after: Value,
}

impl Definition {
    /// The keys that have another value in `after`, in alphabetical order, and then the runner's facts.
    pub fn differences(&self, after: &Self) -> Vec<Difference> {
        let mut changes = Vec::new();
        collect("", &json!(self), &json!(after), &mut changes);
        collect("runner", &shown_facts(&self.runner), &shown_facts(&after.runner), &mut changes);
        changes
    }
}

fn collect(key: &str, before: &Value, after: &Value, changes: &mut Vec<Difference>) {
    let or_null = |value: Option<&Value>| value.cloned().unwrap_or_default();
    match (before, after) {
        _ if before == after => {}
        (Value::Object(old), Value::Object(new)) => {
            for name in old.keys().chain(new.keys()).collect::<BTreeSet<_>>() {
                let key = if key.is_empty() { name.clone() } else { format!("{key}.{name}") };
                collect(&key, &or_null(old.get(name)), &or_null(new.get(name)), changes);
            }
        }
        // A list of plain values is easier to read as a whole.
        (Value::Array(old), Value::Array(new)) if old.iter().chain(new).any(Value::is_object) => {
            for at in 0..old.len().max(new.len()) {
                collect(&format!("{key}[{at}]"), &or_null(old.get(at)), &or_null(new.get(at)), changes);
            }
        }
        _ => changes.push(Difference { key: key.to_owned(), before: before.clone(), after: after.clone() }),
    }
}

/// The other facts follow from keys that a plan shows, or only explain a restart.
fn shown_facts(facts: &RunnerFacts) -> Value {
    json!({ "portableCpu": facts.portable_cpu, "lacksQmp": facts.lacks_qmp, "declaredIn": facts.declared_in })
}
