//! Help, version and usage errors.

use super::blixard;
use crate::flake::Nix;

async fn output(words: &str) -> String {
    blixard("/nonexistent/socket".as_ref(), &Nix::in_path(), words).await.to_string()
}

#[tokio::test]
async fn help_lists_commands_and_exit_codes() {
    insta::assert_snapshot!(output("--help").await, @"
    Deploys microVMs that are outputs of a Nix flake, and looks after them

    Usage: blixard [OPTIONS] <COMMAND>

    Commands:
      deploy       Evaluate a flake, build its microVMs, and run them
      vm           Look at microVMs; start, stop, restart and delete them
      volume       List, import, delete or forget the disks that hosts keep for microVMs
      node         List machines; cordon, drain and remove them
      cluster      Make this machine a cluster that others can join, and look at its servers
      rebalance    Move microVMs to where they are better placed now, as few as will do
      events       Print what has happened, the oldest first
      watch        Print what happens, as it happens, until interrupted
      gc           Remove from the nodes' stores what no kept generation needs
      status       Show a summary of the cluster
      completions  Print the script that completes command lines of `blixard` in a shell
      help         Print this message or the help of the given subcommand(s)

    Options:
          --socket <PATH>
              The daemon's Unix socket
              
              [env: BLIXARD_SOCKET]
              [default: /run/blixard/blixardd.sock]

      -o, --output <FORMAT>
              How results are written to standard output

              Possible values:
              - table: For people: aligned columns; may change between versions
              - wide:  As `table`, with more columns where there are any, as for `node list`
              - json:  For scripts: one JSON value with stable keys
              
              [default: table]

      -h, --help
              Print help (see a summary with '-h')

      -V, --version
              Print version

    Exit codes:
      0    done
      1    a fault of blixard or of the daemon
      2    the command line cannot be understood
      3    the daemon cannot be reached, or cannot answer now
      4    not permitted
      5    no such vm, node or volume
      6    refused by the cluster, or not confirmed
      7    the flake could not be locked, evaluated or built
      8    accepted, but not finished, or a vm is not healthy
      130  interrupted

    Examples:
      blixard deploy            deploy every microVM of the flake in this directory
      blixard vm list           what runs where
      blixard vm logs -f hello  follow a guest's console
    --- exit 0
    ");
}

#[tokio::test]
async fn commands_have_examples_in_help() {
    insta::assert_snapshot!(output("deploy --help").await, @"
    Evaluate a flake, build its microVMs, and run them.

    Locks the flake as the calling user, hands it to the daemon, and follows the microVMs until each is healthy or has failed. Once the cluster has accepted the deployment it goes on by itself, also when this command is interrupted.

    Usage: blixard deploy [OPTIONS] [FLAKEREF]

    Arguments:
      [FLAKEREF]
              A flake, as Nix writes it, and after `#` the one microVM that is wanted: `REF#NAME`, `REF#microvms.NAME`, or a guest of microvm.nix, `REF#nixosConfigurations.NAME`. Without `#`: all that the flake defines
              
              [env: BLIXARD_FLAKE]
              [default: .]

    Options:
          --socket <PATH>
              The daemon's Unix socket
              
              [env: BLIXARD_SOCKET]
              [default: /run/blixard/blixardd.sock]

          --take-over
              Take over microVMs that another flake has defined

      -o, --output <FORMAT>
              How results are written to standard output

              Possible values:
              - table: For people: aligned columns; may change between versions
              - wide:  As `table`, with more columns where there are any, as for `node list`
              - json:  For scripts: one JSON value with stable keys
              
              [default: table]

          --prune
              Stop and remove the microVMs of this flake that it does not define any more. Their volumes stay

          --dry-run
              Only show what would happen: evaluate, and build and change nothing

      -L, --print-build-logs
              Print what the builds print

          --override-input <INPUT> <FLAKEREF>
              Use FLAKEREF for the input INPUT, without changing flake.lock. May be repeated

          --show-trace
              Print the stack trace if the evaluation fails

      -h, --help
              Print help (see a summary with '-h')

    Examples:
      blixard deploy                         every microVM of the flake in this directory
      blixard deploy .#hello                 only the microVM `hello`
      blixard deploy --dry-run               what that would do, without doing it
      blixard deploy --prune                 also remove what the flake does not define any more
      blixard deploy github:owner/infra -L   a flake elsewhere, with the logs of its builds
    --- exit 0
    ");
    let vm = ["list", "show", "start", "stop", "restart", "history", "delete", "logs", "console"];
    let vm = vm.map(|verb| format!("vm {verb}"));
    for command in vm.into_iter().chain(["node list", "status"].map(str::to_owned)) {
        let help = output(&format!("{command} --help")).await;
        assert!(help.contains(&format!("Example:\n  blixard {command}")), "{help}");
        assert!(help.ends_with("--- exit 0"), "{help}");
    }
}

#[tokio::test]
async fn version_goes_to_standard_output() {
    assert_eq!(output("--version").await, format!("blixard {}\n--- exit 0", env!("CARGO_PKG_VERSION")));
}

#[tokio::test]
async fn invalid_command_line_exits_with_2() {
    assert!(output("vm").await.ends_with("--- exit 2"));
    insta::assert_snapshot!(output("vm lst").await, @"
    --- stderr
    error: unrecognized subcommand 'lst'

      tip: some similar subcommands exist: 'stop', 'list'

    Usage: blixard vm [OPTIONS] <COMMAND>

    For more information, try '--help'.
    --- exit 2
    ");
    insta::assert_snapshot!(output("deploy .#packages.x").await, @"
    --- stderr
    error: invalid value '.#packages.x' for '[FLAKEREF]': `#packages.x` names no microVM: after `#` comes NAME, microvms.NAME or nixosConfigurations.NAME, or nothing for all of them

    For more information, try '--help'.
    --- exit 2
    ");
}
