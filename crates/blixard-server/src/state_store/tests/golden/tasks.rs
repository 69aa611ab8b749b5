//! The golden log of tasks, at state machine version 9.

use blixard_core::model::command::TaskCommand;
use blixard_model::definition::Schedule;

use super::*;

#[test]
fn version_9_task_log_matches_golden_digests() {
    let announce = |node| Command::AnnounceVersion { node: NodeId(node), newest: StateMachineVersion::V9 };
    let facts = Box::new(NodeFacts { machine_version: StateMachineVersion::V9, ..facts() });
    let session = Command::OpenSession { node: NodeId(1), daemon: daemon(1), boot: "boot".to_owned(), facts };
    let (vm, generation) = (|| "nightly".parse().unwrap(), GenerationNumber(1));
    let nightly = |runner| {
        deploy("nightly", runner, |spec| {
            let schedule = Schedule { cron: "0 3 * * *".to_owned(), time_zone: "Europe/Berlin".to_owned() };
            (spec.kind, spec.schedule, spec.restart.burst) = (VmKind::Task, Some(schedule), 1);
        })
    };
    let run = || Command::Task(TaskCommand::Run { vm: vm(), arguments: Vec::new() });
    let cancel = || Command::Task(TaskCommand::Cancel { vm: vm() });
    let fire = |due| Command::Task(TaskCommand::Fire { vm: vm(), generation, due: UnixMillis(due) });
    let failed = VmReport::Failed { generation, reason: "exited with status 3".into() };
    let setup = vec![run(), announce(1), announce(2), session, nightly("a"), cancel()];
    let due = vec![fire(100), fire(100), place("nightly", 2, 1), place("nightly", 1, 1), fire(200), run()];
    let ends = vec![
        report(1, 1, "nightly", 1, failed),
        run(),
        place("nightly", 1, 2),
        report(1, 2, "nightly", 2, VmReport::Succeeded { generation }),
        fire(300),
        cancel(),
        nightly("b"),
        Command::SetDesired { vm: vm(), desired: Desired::Stopped },
        run(),
        Command::SetDesired { vm: vm(), desired: Desired::Running },
    ];
    let digests = made_of([members(), setup, due, ends, instances(), troubles()].concat());
    insta::assert_snapshot!(Sha256Hash::of(digests.as_bytes()), @"sha256-+JwTNnr9xOekVIOLWhTixthEMzcKl9qbU0CAw7+uZNE=");
}
