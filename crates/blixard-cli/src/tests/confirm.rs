//! The flag of destructive commands. The transcripts `volumes` and `last_copies` check their previews.

#[test]
fn every_confirmation_has_the_same_flags() {
    let mut commands = vec![<crate::commands::Cli as clap::CommandFactory>::command()];
    let mut found = 0;
    while let Some(command) = commands.pop() {
        for flag in command.get_arguments().filter(|flag| flag.get_long() == Some("confirm")) {
            let spellings = (flag.get_short(), flag.get_visible_aliases());
            assert_eq!(spellings, (Some('y'), Some(vec!["yes"])), "{}", command.get_name());
            found += 1;
        }
        commands.extend(command.get_subcommands().cloned());
    }
    assert!(found >= 10, "{found}");
}
