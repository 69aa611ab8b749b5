//! `--help` and `--version`.

use super::blixard_with;

/// The output without trailing spaces, which clap leaves on the blank lines of its help.
async fn output(words: &str) -> String {
    let text = blixard_with("/nonexistent/socket".as_ref(), words, |_| {}).await.to_string();
    text.lines().map(str::trim_end).collect::<Vec<_>>().join("\n")
}

#[tokio::test]
async fn help_lists_commands_and_exit_codes() {
    insta::assert_snapshot!(output("--help").await, @"
    Deploy and manage VMs that are defined in a Nix flake

    Usage: blixard [OPTIONS] <COMMAND>

    Everyday:
      deploy    Evaluate a flake, then build and run its VMs
      status    Show a summary of the cluster, and its problems
      ps        List VMs. Same as `vm list` [alias: ls]
      logs      Print a guest's console or journal. Same as `vm logs`
      vm        Inspect, access, start, stop, restart and delete VMs
      rollback  Undo the latest deployment, or return to an earlier one
      ui        Open the web dashboard

    Deployments:
      plan        Build a flake and show what deploying it would change
      deployment  List, show, wait for, promote, pause, resume and abort deployments
      build       List the evaluations and builds that have failed, and read their logs
      gitops      List, sync, pause and resume the Git repositories that the cluster deploys from
      task        Run, list, wait for and cancel tasks
      secret      Set, list and delete the secrets of VMs

    Data:
      volume     List, import, export, delete and abandon volumes
      snapshot   Create, list, delete and restore snapshots of a VM's volumes
      backup     Create, list, verify, restore and delete backups of a VM's volumes
      operation  List, follow and cancel long operations, such as snapshots and backups

    Monitoring:
      top           Show the CPU, memory, disk and network use of VMs or hosts
      events        Show cluster events, oldest first
      watch         Stream new cluster events until interrupted
      notification  List and test the receivers of notifications
      doctor        Check that this machine can run Blixard, and suggest a fix for each problem

    Cluster:
      node       Inspect, cordon, drain, update and remove nodes
      cluster    Set up the cluster and inspect its servers
      network    Test the network between hosts
      ingress    List the domains that the ingress serves, and renew their certificates
      rebalance  Rebalance VMs across nodes with as few moves as possible
      gc         Collect garbage in each node's whole Nix store

    Access:
      context  Select the cluster that commands use, and reach it over SSH or with a token
      whoami   Show your user name and roles
      user     List users, their roles and their API tokens
      token    Create, list, renew and revoke API tokens
      tenant   Show the use and the quotas of tenants
      audit    Show who did what to which object, oldest first

    Other:
      version      Print the versions of this program and of the daemon
      completions  Print a shell completion script

    Options:
          --socket <PATH>
              Path of the daemon's Unix socket

              [env: BLIXARD_SOCKET]
              [default: /run/blixard/blixardd.sock]

          --context <NAME>
              Context to use instead of the current one; see `blixard context`

              [env: BLIXARD_CONTEXT]

      -o, --output <FORMAT>
              Output format

              Possible values:
              - table: Aligned columns for people; may change between versions
              - wide:  More columns, never truncated, and a line for each of many equal entries
              - json:  JSON with stable keys; streams print one object per line

              [default: table]

          --json
              Same as `--output json`. Errors are then JSON too, on standard error

      -q, --quiet
              Print no progress. Lists print only names

      -h, --help
              Print help (see a summary with '-h')

      -V, --version
              Print version

    Exit codes:
      0    success
      1    internal error in blixard or the daemon
      2    invalid command line
      3    the daemon is unreachable or temporarily unavailable
      4    permission denied
      5    VM, node or volume not found
      6    rejected by the cluster, or not confirmed
      7    the flake could not be locked, evaluated or built
      8    accepted but not finished, a VM is not healthy, or a check failed
      9    a task failed
      130  interrupted

    Examples:
      blixard deploy            deploy all VMs of the flake in this directory
      blixard vm list           show which VMs run on which nodes
      blixard vm logs -f hello  follow a guest's console
    --- exit 0
    ");
}

#[tokio::test]
async fn commands_have_examples_in_help() {
    let vm = ["list", "show", "start", "stop", "restart", "history", "delete", "logs", "console"];
    let vm = vm.into_iter().chain(["exec", "cp", "forward", "ssh"]).map(|verb| format!("vm {verb}"));
    for command in vm.chain(["deploy", "node list", "status"].map(str::to_owned)) {
        let help = output(&format!("{command} --help")).await;
        assert!(help.contains(&format!(":\n  blixard {command}")), "{help}");
        assert!(help.contains("\nGlobal options:\n"), "{help}");
        assert!(help.ends_with("--- exit 0"), "{help}");
    }
}

#[tokio::test]
async fn version_goes_to_standard_output() {
    assert_eq!(output("--version").await, format!("blixard {}\n--- exit 0", env!("CARGO_PKG_VERSION")));
}
