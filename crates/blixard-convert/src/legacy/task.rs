//! Encodes the commands of tasks.

use blixard_core::model::command::TaskCommand;

use super::too_new;
use crate::ConvertError;
use crate::v1::envelope;

pub(super) fn task_to(command: &TaskCommand) -> Result<envelope::Command, ConvertError> {
    use envelope::Command as To;
    Ok(match command {
        TaskCommand::Run { vm, arguments } => {
            To::RunTask(envelope::RunTask { vm: vm.to_string(), arguments: arguments.clone() })
        }
        TaskCommand::TimeOut { vm } => To::TimeOutTask(vm.to_string()),
        TaskCommand::Cancel { vm } => To::CancelTask(envelope::CancelTask { vm: vm.to_string() }),
        TaskCommand::Fire { vm, generation, due } => {
            To::FireTask(envelope::FireTask { vm: vm.to_string(), generation: generation.0, due_ms: due.0 })
        }
        _ => return Err(too_new()),
    })
}

/// One command of each kind, for the tests of the log's encoding.
#[cfg(test)]
pub(super) fn examples() -> [TaskCommand; 4] {
    use blixard_core::time::UnixMillis;
    use blixard_model::GenerationNumber;

    let vm = || "shop/report".parse().unwrap();
    [
        TaskCommand::Run { vm: vm(), arguments: vec!["--all".to_owned()] },
        TaskCommand::TimeOut { vm: vm() },
        TaskCommand::Cancel { vm: vm() },
        TaskCommand::Fire { vm: vm(), generation: GenerationNumber(2), due: UnixMillis(60_000) },
    ]
}
