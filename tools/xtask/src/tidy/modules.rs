//! Imports between a crate's top-level modules point down only, so they cannot form a circle.
//!
//! Tests may import any module.

use super::source::is_tests_file;
use super::{Finding, Text};

/// A crate's source directory and its top-level modules, lowest layer first. A module may import only from lower layers.
const CRATES: [(&str, &[&[&str]]); 3] = [
    ("crates/blixard-core/src/", CORE),
    ("crates/blixard-cli/src/", CLI),
    ("crates/blixard-server/src/", SERVER),
];

const CORE: &[&[&str]] = &[
    &["time", "hash"],
    &["model"],
    &["rules"],
    &["frozen"],
    // One layer, so that `apply` runs no current planner, and no planner changes the state.
    &[
        "apply",
        "schedule",
        "scheduler",
        "fencing",
        "network",
        "store",
        "access",
        "notify",
        "backups",
        "secret_formats",
    ],
    &["ports", "last_copy"],
    &["host", "cluster"],
    &["deploy"],
    &["status"],
    &["problems"],
    &["fixture"],
];

const CLI: &[&[&str]] = &[
    &["terminal"],
    &["error"],
    &["output"],
    &["args"],
    &["context"],
    &["connect"],
    &["flake", "machine"],
    &["environment"],
    &["session"],
    &["resources"],
    &["rollout"],
    &["operation"],
    &["commands"],
    &["usage"],
    &["run"],
];

const SERVER: &[&[&str]] = &[
    // The crate's root defines these two.
    &["Server", "Builder"],
    &["state_store", "election", "hosts", "auto_gc", "duty_failures"],
    &["proposer", "forward", "roots"],
    &["status", "unkept_files", "console_tail", "replacement", "capacity"],
    &["quorum", "principal"],
    &["audit", "keyring", "bootstrap", "backups", "builders", "upload", "monitor"],
    &["gate"],
    &["deploy"],
    &["gitops"],
    &["leader"],
    &["service"],
];

/// An import cannot show a call of a method, so only these modules of the core may add methods to the state.
const STATE_MODULES: [&str; 3] = ["model", "rules", "apply"];

/// Checks one file.
pub(super) fn check(text: &Text) -> Vec<Finding> {
    let found = CRATES.iter().find_map(|(root, layers)| Some((text.path.strip_prefix(root)?, layers)));
    let Some((path, layers)) = found.filter(|_| !is_tests_file(text)) else { return Vec::new() };
    let Some(path) = path.strip_suffix(".rs").filter(|path| !matches!(*path, "lib" | "main")) else {
        return Vec::new();
    };
    let finding = |reason| Finding { file: text.path.clone(), rule: "modules", reason };
    let layer_of = |module: &str| layers.iter().position(|layer| layer.contains(&module));
    let top_module = path.split('/').next().unwrap_or_default();
    let Some(own_layer) = layer_of(top_module) else {
        return vec![finding(format!(
            "{top_module} is in no layer; add it to the table in xtask's tidy/modules.rs"
        ))];
    };
    let lines = text.content.lines().take_while(|line| !line.starts_with("mod tests {"));
    let code: String =
        lines.filter(|line| !line.trim_start().starts_with("//")).collect::<Vec<_>>().join("\n");
    let upward = imports(&code, path.split('/').count())
        // Only the top layer may use the root's re-exports, which hide their module.
        .filter(|module| *module != top_module && layer_of(module).unwrap_or(layers.len() - 2) >= own_layer)
        .map(|module| {
            finding(format!("{top_module} imports {module}, which is not a module of a lower layer"))
        });
    let extends_state = code.contains("\nimpl ClusterState {") && !STATE_MODULES.contains(&top_module);
    let extension = extends_state
        .then(|| finding(format!("{top_module} adds methods to ClusterState; write a function")));
    let mut blocks = code.split("\nimpl Server {").skip(1).filter_map(|rest| rest.split("\n}").next());
    let exports = top_module == "service"
        && blocks.any(|block| block.contains("pub(crate) ") || block.contains("pub "));
    let export =
        exports.then(|| finding("lower layers could call this method of Server; move it down".to_owned()));
    upward.chain(extension).chain(export).collect()
}

/// The first name after each path to the crate's root, in a file that is `depth` modules below it. A group of names, as in
/// `crate::{a, b}`, yields each of them.
fn imports(code: &str, depth: usize) -> impl Iterator<Item = &str> {
    let relative = "super::".repeat(depth);
    let starts: Vec<usize> = ["crate::", &relative]
        .into_iter()
        .flat_map(|root| code.match_indices(root).map(|(at, root)| at + root.len()).collect::<Vec<_>>())
        .collect();
    starts.into_iter().filter_map(|start| code.get(start..)).flat_map(first_names)
}

fn first_names(path: &str) -> Vec<&str> {
    let name =
        |text: &'_ str| text.find(|next: char| !next.is_alphanumeric() && next != '_').unwrap_or(text.len());
    let Some(group) = path.strip_prefix('{') else { return path.get(..name(path)).into_iter().collect() };
    let mut nesting = 0;
    let group = group.split(';').next().unwrap_or_default();
    let members = group.split(|next| {
        nesting += i32::from(next == '{') - i32::from(next == '}');
        next == ',' && nesting == 0
    });
    members
        .map(str::trim_start)
        .filter_map(|member| member.get(..name(member)))
        .filter(|name| !name.is_empty())
        .collect()
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn reasons(path: &str, content: &str) -> Vec<String> {
        let text = Text { path: format!("crates/blixard-core/src/{path}"), content: content.to_owned() };
        check(&text).into_iter().map(|finding| finding.reason).collect()
    }

    #[test]
    fn downward_imports_and_own_modules_are_allowed() {
        let content =
            "use crate::model::Vm;\nuse crate::apply::x;\nuse super::y;\nuse crate::{rules::{a, b}, time};\n";
        assert_eq!(reasons("apply/deploy.rs", content), [""; 0]);
    }

    #[test]
    fn upward_and_sideways_imports_are_reported_in_any_spelling() {
        for content in [
            "use crate::scheduler::Planner;",
            "let plan = crate::scheduler::plan(state);",
            "use super::super::scheduler;",
            "use crate::{\n    model::{Vm, Node},\n    scheduler,\n};",
        ] {
            for path in ["apply/deploy.rs", "rules/host.rs"] {
                let found = reasons(path, content);
                assert_matches!(
                    &found[..],
                    [only] if only.contains(" imports scheduler,"),
                    "{content}: {found:?}"
                );
            }
        }
        assert_eq!(reasons("scheduler.rs", "use crate::apply::x;").len(), 1);
    }

    #[test]
    fn tests_and_comments_may_name_any_module() {
        assert_eq!(reasons("model/tests.rs", "use crate::deploy;"), [""; 0]);
        assert_eq!(
            reasons("model.rs", "//! [`crate::apply`]\nmod tests {\n    use crate::deploy;\n}"),
            [""; 0]
        );
    }

    #[test]
    fn server_cannot_reach_its_services_through_the_root_or_a_method() {
        for (path, content, count) in [
            ("gate.rs", "use crate::{Server, Services};", 1),
            ("service/vm.rs", "use crate::Caller;", 0),
            ("service/vm.rs", "\nimpl Server {\n    pub(crate) fn a() {}\n}", 1),
        ] {
            let text =
                Text { path: format!("crates/blixard-server/src/{path}"), content: content.to_owned() };
            assert_eq!(check(&text).len(), count, "{content}");
        }
    }

    #[test]
    fn new_module_needs_a_layer() {
        assert_eq!(reasons("ingress.rs", "").len(), 1);
    }

    #[test]
    fn planner_cannot_add_methods_to_the_state() {
        assert_eq!(reasons("scheduler/drain.rs", "\nimpl ClusterState {\n}").len(), 1);
        assert_eq!(reasons("rules/host.rs", "\nimpl ClusterState {\n}"), [""; 0]);
    }
}
