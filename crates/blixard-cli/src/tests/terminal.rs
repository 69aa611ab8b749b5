//! `blixard deploy` on a terminal, and source positions of evaluation errors.

use blixard_api::position::{SourcePosition, with_position};
use blixard_api::v1::deploy_event::{Accepted, Event, Message};
use blixard_api::v1::{DeployedVm, Stage, VmChange};
use tonic::Status;

use super::daemon::Daemon;
use super::deploy::{Events, accepted, all_well, deploy, event, finished, one_failed, stage};
use super::deploy_wait::time_out;
use super::nix::FakeNix;
use super::screen::replay;
use crate::terminal::Terminal;

const TERMINAL: Terminal = Terminal { columns: || 60, rows: || 24, colour: false, can_redraw: true };
/// Starts each drawing of the live table, and erases the last one.
const ERASE: &str = "\r\u{1b}[J";

/// Deploys on a terminal, and returns what was written to it.
async fn on_terminal(events: Events, terminal: Terminal, words: &str) -> String {
    let daemon = Daemon::sending(events);
    let nix = FakeNix::new();
    let ran = daemon.adjusted(words, |environment| {
        environment.nix = nix.nix();
        environment.err_terminal = Some(terminal);
    });
    ran.await.err
}

/// The screen after `output`, from the first `start`. Elapsed times are replaced with `TIME`.
fn screen(output: &str, terminal: Terminal, start: &str) -> String {
    let mask = |line: &str| match line.rsplit_once("  ") {
        Some((row, last)) if humantime::parse_duration(last).is_ok() => format!("{}  TIME", row.trim_end()),
        _ => line.to_owned(),
    };
    let screen = replay(output, terminal).lines().map(mask).collect::<Vec<_>>().join("\n");
    screen[screen.find(start).unwrap_or_else(|| panic!("{screen}"))..].to_owned()
}

#[tokio::test]
async fn transient_progress_uses_status_line() {
    let output = on_terminal(all_well(), TERMINAL, "deploy").await;
    // `<` marks where a line was cleared.
    insta::assert_snapshot!(output.split_once(ERASE).unwrap().0.replace("\r\u{1b}[K", "<"), @"
    locking .
    <evaluating /nix/store/f6jk96ama4nm1qmqckjx98kq8k38j8ag-sour<evaluation warning: `x` is old
    evaluating /nix/store/f6jk96ama4nm1qmqckjx98kq8k38j8ag-sour<use `y`
    evaluating /nix/store/f6jk96ama4nm1qmqckjx98kq8k38j8ag-sour<building [--------------------] 0/3<building [--------------------] 0/3 microvm-hello<building [--------------------] 0/3 microvm-web<building [######--------------] 1/3 microvm-web<building [####################] 3/3<VM default/hello: generation 1 (added)
    building [####################] 3/3<VM shop/web: generation 7 (changed)
    building [####################] 3/3<VM shop/idle: unchanged (generation 2)
    building [####################] 3/3<
    ");
}

#[tokio::test]
async fn final_screen_has_one_row_per_vm() {
    let output = on_terminal(all_well(), TERMINAL, "deploy -L").await;
    insta::assert_snapshot!(screen(&output, TERMINAL, ""), @"
    locking .
    evaluation warning: `x` is old
    use `y`
    microvm-run> patching
    VM default/hello: generation 1 (added)
    VM shop/web: generation 7 (changed)
    VM shop/idle: unchanged (generation 2)
    default/hello  healthy   a  TIME
    shop/idle      stopped   -  TIME
    shop/web       healthy   b  TIME
    deployed 3 VMs
    took …
    ");
}

#[tokio::test]
async fn error_starts_on_cleared_line() {
    let terminal = Terminal { columns: || 80, ..TERMINAL };
    let output = on_terminal(one_failed(), terminal, "deploy").await;
    insta::assert_snapshot!(screen(&output, terminal, "shop/web: failed"), @"
    shop/web: failed: no host has 8192 MiB
    default/hello  healthy   a  TIME
    shop/idle      stopped   -  TIME
    shop/web       failed    -  TIME
    error: 1 of 3 VMs is not healthy
      shop/web: failed: no host has 8192 MiB
    hint: run `blixard vm show VM` and `blixard vm logs VM` for details
    ");
}

#[tokio::test]
async fn table_is_updated_in_place_below_messages() {
    let mut events = accepted();
    let text = "b has not\u{1b}[2J\u{1b}]0;title\u{7} responded".to_owned();
    events.insert(events.len() - 1, event(Event::Message(Message { text })));
    events.insert(events.len() - 1, stage("shop/web", Stage::Fetching, "b\u{1b}[9A\r", ""));
    let output = time_out(events, "] 2/3", "", Some(TERMINAL)).await.err;
    let (live, _) = output.rsplit_once(ERASE).unwrap();
    insta::assert_snapshot!(screen(live, TERMINAL, "VM shop/idle"), @"
    VM shop/idle: unchanged (generation 2)
    b has not responded
    rolling out [#############-------] 2/3
    default/hello  healthy   a  TIME
    shop/idle      stopped   -  TIME
    shop/web       fetching  b  TIME
    ");
}

#[tokio::test]
async fn hundreds_of_vms_leave_no_stale_rows() {
    let names: Vec<String> = (0..300).map(|number| format!("shop/web-{number:03}")).collect();
    let vm = |vm: &String| DeployedVm { vm: vm.clone(), generation: 1, change: VmChange::Added.into() };
    let vms = names.iter().map(vm).collect();
    let mut events =
        vec![event(Event::Accepted(Accepted { deployment_id: "0f".repeat(16), vms, number: 0 }))];
    for name in &names {
        events.push(stage(name, Stage::Healthy, "a", ""));
        let text = "a warning that is wider than the terminal".to_owned();
        events.push(event(Event::Message(Message { text })));
    }
    events.push(finished(true));
    let heights: [fn() -> usize; 3] = [|| 1, || 5, || 50];
    for rows in heights {
        let terminal = Terminal { columns: || 32, rows, ..TERMINAL };
        let screen = replay(&on_terminal(events.clone(), terminal, "deploy -o wide").await, terminal);
        let counts =
            ["healthy", "a warning", "waiting", "rolling out"].map(|text| screen.matches(text).count());
        assert_eq!(counts, [300, 300, 0, 0], "{screen}");
    }
}

#[tokio::test]
async fn no_color_keeps_table_without_colours() {
    for (no_color, is_coloured) in [("", true), ("1", false)] {
        let terminal = Terminal::new(|| 80, Some("xterm".as_ref()), Some(no_color.as_ref()));
        let output = on_terminal(all_well(), terminal, "deploy").await;
        assert_eq!(output.contains("\u{1b}[32mhealthy"), is_coloured);
        assert!(screen(&output, terminal, "").contains("shop/web       healthy   b  TIME"), "{output}");
    }
}

#[tokio::test]
async fn dumb_terminal_gets_piped_output() {
    let terminal = Terminal::new(|| 80, Some("dumb".as_ref()), None);
    assert_eq!(
        on_terminal(all_well(), terminal, "deploy").await,
        deploy(all_well(), &FakeNix::new(), "").await.err
    );
    assert_eq!(on_terminal(all_well(), TERMINAL, "deploy --quiet").await, "");
}

#[tokio::test]
async fn error_position_points_to_local_file() {
    let at = |file: &str| {
        let position = SourcePosition { file: file.to_owned(), line: 3, column: 7 };
        let status = Status::invalid_argument("evaluation failed: microvms.web: undefined variable `lib`");
        vec![Err(with_position(status, &position))]
    };
    // The flake is /home/me/infra?dir=sub/vm: a position is relative to the whole tree.
    insta::assert_snapshot!(deploy(at("sub/vm/flake.nix"), &FakeNix::new(), "").await, @"
    --- stderr
    locking .
    error: evaluation failed: microvms.web: undefined variable `lib`
      at /home/me/infra/sub/vm/flake.nix:3:7
    --- exit 7
    ");
    let ran = deploy(at("/nix/store/x-nixpkgs/lib/a\u{1b}[2J.nix"), &FakeNix::new(), "").await;
    assert!(ran.err.contains("\n  at /nix/store/x-nixpkgs/lib/a.nix:3:7\n"), "{ran}");
}
