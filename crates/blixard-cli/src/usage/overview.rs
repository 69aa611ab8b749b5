//! Groups the commands in `blixard --help` under headings, which clap cannot do.

use std::fmt::Write as _;

use clap::Command;

/// The everyday commands come first.
const GROUPS: [(&str, &[&str]); 7] = [
    ("Everyday", &["deploy", "status", "ps", "logs", "vm", "rollback", "ui"]),
    ("Deployments", &["plan", "deployment", "build", "gitops", "task", "secret"]),
    ("Data", &["volume", "snapshot", "backup", "operation"]),
    ("Monitoring", &["top", "events", "watch", "notification", "doctor"]),
    ("Cluster", &["node", "cluster", "network", "ingress", "rebalance", "gc"]),
    ("Access", &["context", "whoami", "user", "token", "tenant", "audit"]),
    ("Other", &["version", "completions"]),
];

/// Replaces the one list of commands in the root's help.
pub(super) fn with_headings(root: Command, width: usize) -> Command {
    let style = root.get_styles().get_header();
    let mut lists = String::new();
    for (heading, names) in GROUPS {
        let members = names.iter().filter_map(|name| root.find_subcommand(name));
        let mut group = Command::new("group")
            .subcommands(members.zip(0..).map(|(command, order)| command.clone().display_order(order)))
            .disable_help_subcommand(true)
            .term_width(width)
            .help_template("{subcommands}");
        let _ = write!(lists, "{style}{heading}:{style:#}\n{}\n", group.render_help().ansi());
    }
    let start = "{about-with-newline}\n{usage-heading} {usage}";
    let template = format!("{start}\n\n{lists}{style}Options:{style:#}\n{{options}}{{after-help}}");
    root.help_template(template)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::commands::Cli;

    #[test]
    fn every_command_is_under_one_heading() {
        let root = Cli::command();
        let visible = root.get_subcommands().filter(|command| !command.is_hide_set());
        let mut expected: Vec<_> = visible.map(Command::get_name).collect();
        let mut listed: Vec<_> = GROUPS.iter().flat_map(|(_, names)| names.iter().copied()).collect();
        expected.sort_unstable();
        listed.sort_unstable();
        assert_eq!(listed, expected);
    }
}
