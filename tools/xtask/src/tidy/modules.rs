//! Imports between a crate's top-level modules point down only, so they cannot form a circle.
//!
//! A module with a shared name, such as `data/rules`, counts as part of the top-level module that [`SHARED_NAMES`] gives.
//! Tests may import any module.

use super::source::is_tests_file;
use super::{Finding, Text};

/// A crate's source directory and its top-level modules, lowest layer first. A module may import only from lower layers.
const CRATES: [(&str, &[&[&str]]); 3] =
    [(CORE_ROOT, CORE), ("crates/blixard-cli/src/", CLI), (SERVER_ROOT, SERVER)];

const CORE_ROOT: &str = "crates/blixard-core/src/";
const SERVER_ROOT: &str = "crates/blixard-server/src/";

/// The file names that every subject uses, each with the module whose layer it has.
const SHARED_NAMES: [(&str, &str, &str); 9] = [
    (CORE_ROOT, "state", "model"),
    (CORE_ROOT, "command", "model"),
    (CORE_ROOT, "error", "model"),
    (CORE_ROOT, "rules", "rules"),
    (CORE_ROOT, "frozen", "frozen"),
    (CORE_ROOT, "apply", "apply"),
    (SERVER_ROOT, "status", "status"),
    (SERVER_ROOT, "leader", "leader"),
    (SERVER_ROOT, "service", "service"),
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
        "data",
        "secret",
        "vm",
        "rollout",
        "ingress",
        "task",
        "gitops",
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
    &["audit", "keyring", "bootstrap", "data", "builders", "upload", "monitor"],
    &[
        "access",
        "cluster",
        "vm",
        "fencing",
        "scheduler",
        "rollout",
        "network",
        "ingress",
        "secret",
        "task",
        "notify",
    ],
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
    let found = CRATES.iter().find_map(|(root, layers)| Some((*root, text.path.strip_prefix(root)?, layers)));
    let Some((root, path, layers)) = found else { return Vec::new() };
    if is_tests_file(text) {
        return Vec::new();
    }
    let Some(path) = path.strip_suffix(".rs").filter(|path| !matches!(*path, "lib" | "main")) else {
        return Vec::new();
    };
    let finding = |reason| Finding { file: text.path.clone(), rule: "modules", reason };
    let layer_of = |module: &str| layers.iter().position(|layer| layer.contains(&module));
    let own_path: Vec<&str> = path.split('/').collect();
    let top_module = module_of(root, &own_path);
    let Some(own_layer) = layer_of(top_module) else {
        return vec![finding(format!(
            "{top_module} is in no layer; add it to the table in xtask's tidy/modules.rs"
        ))];
    };
    let lines = text.content.lines().take_while(|line| !line.starts_with("mod tests {"));
    let code: String =
        lines.filter(|line| !line.trim_start().starts_with("//")).collect::<Vec<_>>().join("\n");
    let upward = imports(&code, &own_path)
        .into_iter()
        .map(|import| module_of(root, &import))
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

/// The top-level module that a path from the crate's root belongs to.
fn module_of<'a>(root: &str, path: &[&'a str]) -> &'a str {
    let shared =
        SHARED_NAMES.iter().find(|(crate_root, name, _)| *crate_root == root && path.get(1) == Some(name));
    shared.map(|(_, _, module)| module).or(path.first()).copied().unwrap_or_default()
}

/// Each path in `code` that starts with `crate` or `super`, as a path from the crate's root.
fn imports<'a>(code: &'a str, own_path: &[&'a str]) -> Vec<Vec<&'a str>> {
    let starts = code.match_indices("crate::").chain(code.match_indices("super::"));
    let texts = starts.map(|(at, _)| code.split_at(at)).filter(|(before, _)| !before.ends_with("::"));
    let resolve = |path: Vec<&'a str>| {
        let mut resolved = own_path.to_vec();
        for name in path {
            match name {
                "crate" => resolved.clear(),
                "super" => drop(resolved.pop()),
                _ => resolved.push(name),
            }
        }
        resolved
    };
    texts.flat_map(|(_, text)| paths(text)).map(resolve).collect()
}

/// The path at the start of `text`. A group, as in `a::{b, c}`, yields one path for each member.
fn paths(text: &str) -> Vec<Vec<&str>> {
    if let Some(group) = text.strip_prefix('{') {
        let mut nesting = 0;
        let members = group.split(';').next().unwrap_or_default().split(|next| {
            nesting += i32::from(next == '{') - i32::from(next == '}');
            next == ',' && nesting == 0
        });
        return members.map(str::trim_start).flat_map(paths).collect();
    }
    let end = text.find(|next: char| !next.is_alphanumeric() && next != '_').unwrap_or(text.len());
    let (name, rest) = text.split_at(end);
    if name.is_empty() {
        return Vec::new();
    }
    let tails = rest.strip_prefix("::").map_or_default(paths);
    if tails.is_empty() {
        return vec![vec![name]];
    }
    tails.into_iter().map(|tail| [vec![name], tail].concat()).collect()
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
        let content = "use crate::model::Vm;\nuse crate::apply::x;\nuse super::rules::y;\nuse crate::{vm::{apply, rules::a}, time};\n";
        assert_eq!(reasons("deploy/apply.rs", content), [""; 0]);
    }

    #[test]
    fn upward_and_sideways_imports_are_reported_in_any_spelling() {
        for content in [
            "use crate::scheduler::Planner;",
            "let plan = crate::scheduler::plan(state);",
            "use super::super::scheduler;",
            "use crate::{\n    model::{Vm, Node},\n    scheduler,\n};",
        ] {
            for path in ["deploy/apply.rs", "scheduler/rules.rs"] {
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
    fn files_of_one_subject_have_layers() {
        for (path, content, reason) in [
            ("scheduler/apply.rs", "use super::planner::Planner;", "apply imports scheduler,"),
            ("data/state/volume.rs", "use crate::data::{rules, state};", "model imports rules,"),
            ("data/backups.rs", "use super::apply::backup;", "data imports apply,"),
        ] {
            assert_matches!(&reasons(path, content)[..], [only] if only.starts_with(reason));
        }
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
            ("vm/service.rs", "use crate::Caller;", 0),
            ("vm/service.rs", "\nimpl Server {\n    pub(crate) fn a() {}\n}", 1),
        ] {
            let text =
                Text { path: format!("crates/blixard-server/src/{path}"), content: content.to_owned() };
            assert_eq!(check(&text).len(), count, "{content}");
        }
    }

    #[test]
    fn new_module_needs_a_layer() {
        assert_eq!(reasons("billing.rs", "").len(), 1);
    }

    #[test]
    fn planner_cannot_add_methods_to_the_state() {
        assert_eq!(reasons("scheduler/drain.rs", "\nimpl ClusterState {\n}").len(), 1);
        assert_eq!(reasons("scheduler/rules/host.rs", "\nimpl ClusterState {\n}"), [""; 0]);
    }
}
