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
    insta::assert_snapshot!(output("deploy --help").await, @r#"
    Evaluate a flake, then build and run its VMs.

    Locks the flake as the calling user, uploads it to the daemon, and waits until each VM is healthy or
    has failed. Once the cluster has accepted the deployment, it continues even if this command is
    interrupted.

    Usage: blixard deploy [OPTIONS] [FLAKEREF]...

    Arguments:
      [FLAKEREF]...
              Flake reference, optionally with a VM: `REF#NAME`, `REF#microvms.NAME` or, for a
              microvm.nix guest, `REF#nixosConfigurations.NAME`. Without `#`, all VMs are deployed.
              Several references must name the same flake

              [env: BLIXARD_FLAKE]
              [default: .]

    Options:
          --take-over
              Take over VMs that were deployed from another flake

          --allow-older
              Deploy a commit that is older than the deployed one

          --start-empty
              Let VMs start without data that may exist: under another name or mount point, in backups,
              or in a guest's memory

          --prune
              Stop and delete VMs that were removed from this flake. Their volumes are kept

          --restart
              Restart the VMs that have `update.strategy = "switch"`, even if they are unchanged

          --include-stopped
              Also deploy the guests with `autostart = false` of a named microvm.nix host. They stay
              stopped

          --dry-run
              Evaluate and show the plan, without building or changing anything

          --plan-only
              Build and show the plan, without changing anything. Same as `blixard plan`

          --plan <ID>
              Apply exactly this plan of `blixard plan`, and fail if it is stale

          --rehearse
              Boot each changed VM on a copy of its data, without a network, and report its health.
              Nothing is deployed

          --no-wait
              Return once the deployment is committed, without waiting for the VMs to become healthy

          --until-promotion
              Also exit with 0 once the canaries are healthy, and only `deployment promote` can continue
              the deployment

          --timeout <TIME>
              Exit with code 8 after this time, such as 10m. It includes the build. A committed
              deployment continues

      -L, --print-build-logs
              Print build logs

          --override-input <INPUT> <FLAKEREF>
              Use FLAKEREF for the input INPUT, without changing flake.lock. May be repeated

          --show-trace
              Print the stack trace if the evaluation fails

          --no-eval-cache
              Evaluate every VM, even if an earlier result could be reused

          --explain-eval
              Print why each evaluated VM could not be reused

      -h, --help
              Print help (see a summary with '-h')

    Global options:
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

    Examples:
      blixard deploy                        all VMs of the flake in this directory
      blixard deploy .#web .#api            only the VMs `web` and `api`
      blixard deploy --dry-run              preview the changes
      blixard deploy --rehearse             try the changes on a copy of the data
      blixard deploy --prune                also delete VMs removed from the flake
      blixard deploy github:owner/infra -L  a remote flake, with build logs
    --- exit 0
    "#);
    let vm = ["list", "show", "start", "stop", "restart", "history", "delete", "logs", "console"];
    let vm = vm.into_iter().chain(["exec", "cp", "forward", "ssh"]).map(|verb| format!("vm {verb}"));
    for command in vm.chain(["node list", "status"].map(str::to_owned)) {
        let help = output(&format!("{command} --help")).await;
        assert!(help.contains(&format!(":\n  blixard {command}")), "{help}");
        assert!(help.ends_with("--- exit 0"), "{help}");
    }
}

#[tokio::test]
async fn version_goes_to_standard_output() {
    assert_eq!(output("--version").await, format!("blixard {}\n--- exit 0", env!("CARGO_PKG_VERSION")));
}
