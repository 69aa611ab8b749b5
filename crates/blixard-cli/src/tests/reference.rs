//! Generates docs/reference/cli.md from the clap definition, and checks that the file is up to date.

use clap::{Arg, Command, CommandFactory as _};

use crate::commands::Cli;

const PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/cli.md");
const UPDATE: &str = "BLIXARD_UPDATE_SNAPSHOTS";

const INTRODUCTION: &str = r#"# CLI reference

This page is generated from the help text. To update it, run `BLIXARD_UPDATE_SNAPSHOTS=1 cargo test -p blixard-cli reference`.

Results go to standard output. Progress, warnings and errors go to standard error. On a terminal, output is coloured unless
`NO_COLOR` is set, and tables fit its width unless `-o wide` is given: long names lose their middle, and then the rightmost
columns are left out. Piped tables are never truncated.
Durations take forms such as `90s`, `30min`, `1h30m`, `1.5h` and `1w`.

With `--json`, each error is one line on standard error, after any progress lines (which `-q` suppresses):

```json
{"error":{"causes":[],"exitCode":5,"hints":["…"],"kind":"not-found","message":"…","position":null}}
```
"#;

fn reference() -> String {
    let root = Cli::command().disable_help_flag(true).disable_version_flag(true);
    let mut page =
        format!("{INTRODUCTION}\n```text\n{}\n```\n\n## Global options\n", root.get_after_help().unwrap());
    page += &arguments(&root);
    for command in root.get_subcommands() {
        page += &section("blixard", command);
    }
    page
}

fn section(parent: &str, command: &Command) -> String {
    let name = format!("{parent} {}", command.get_name());
    if command.is_hide_set() {
        return String::new();
    }
    if command.has_subcommands() {
        return command.get_subcommands().map(|child| section(&name, child)).collect();
    }
    let about = command.get_long_about().or(command.get_about()).unwrap().to_string();
    let mut text = format!("\n## {name}\n\n{}.", about.trim_end_matches('.'));
    let aliases: Vec<String> = command.get_visible_aliases().map(|alias| format!("`{alias}`")).collect();
    if !aliases.is_empty() {
        text += &format!(" Also available as {}.", aliases.join(" and "));
    }
    text + "\n" + &arguments(command)
}

fn arguments(command: &Command) -> String {
    let rows: String = command.get_arguments().filter(|arg| !arg.is_hide_set()).map(row).collect();
    if rows.is_empty() { rows } else { format!("\n| argument | description |\n|---|---|\n{rows}") }
}

fn row(arg: &Arg) -> String {
    let longs = arg.get_long_and_visible_aliases().into_iter().flatten().map(|long| format!("--{long}"));
    let flags: Vec<String> =
        arg.get_short().map(|short| format!("-{short}")).into_iter().chain(longs).collect();
    let mut name = flags.join(", ");
    let mut help = format!("{}.", arg.get_help().unwrap().to_string().trim_end_matches('.'));
    if arg.get_action().takes_values() {
        for value in arg.get_value_names().unwrap_or_default() {
            name += &format!(" {value}");
        }
        let values: Vec<String> =
            arg.get_possible_values().iter().map(|value| format!("`{}`", value.get_name())).collect();
        if !values.is_empty() {
            help += &format!(" One of {}.", values.join(", "));
        }
        if let [default] = arg.get_default_values() {
            help += &format!(" Default: `{}`.", default.display());
        }
    }
    if let Some(variable) = arg.get_env() {
        help += &format!(" Environment: `{}`.", variable.display());
    }
    let repeated =
        if arg.is_positional() && matches!(arg.get_action(), clap::ArgAction::Append) { "…" } else { "" };
    format!("| `{}{repeated}` | {help} |\n", name.trim().replace('|', "\\|"))
}

#[test]
fn reference_page_is_up_to_date() {
    let page = reference();
    if std::env::var_os(UPDATE).is_some() {
        std::fs::write(PATH, &page).unwrap();
    }
    assert!(
        std::fs::read_to_string(PATH).unwrap() == page,
        "{PATH} is out of date; run this test with {UPDATE}=1"
    );
}
