//! Converts the commands of tasks.

use blixard_core::model::command::TaskCommand;
use blixard_core::time::UnixMillis;
use blixard_model::GenerationNumber;

use super::too_new;
use crate::v1::envelope;
use crate::{ConvertError, vm_id};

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

pub(super) fn run_from(run: envelope::RunTask) -> Result<TaskCommand, ConvertError> {
    Ok(TaskCommand::Run { vm: vm_id(&run.vm)?, arguments: run.arguments })
}

pub(super) fn fire_from(fire: &envelope::FireTask) -> Result<TaskCommand, ConvertError> {
    let (generation, due) = (GenerationNumber(fire.generation), UnixMillis(fire.due_ms));
    Ok(TaskCommand::Fire { vm: vm_id(&fire.vm)?, generation, due })
}

/// One command of each kind, for the tests of the log's encoding.
#[cfg(test)]
pub(super) fn examples() -> [TaskCommand; 4] {
    let vm = || "shop/report".parse().unwrap();
    [
        TaskCommand::Run { vm: vm(), arguments: vec!["--all".to_owned()] },
        TaskCommand::TimeOut { vm: vm() },
        TaskCommand::Cancel { vm: vm() },
        TaskCommand::Fire { vm: vm(), generation: GenerationNumber(2), due: UnixMillis(60_000) },
    ]
}
