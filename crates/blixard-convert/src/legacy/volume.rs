//! Converts volume commands.

use blixard_core::model::command::VolumeCommand;
use blixard_model::Epoch;

use super::too_new;
use crate::v1::{self, volume_command as message};
use crate::{ConvertError, parse_optional, vm_id, volume_id};

pub(super) fn volume_to(command: &VolumeCommand) -> Result<v1::VolumeCommand, ConvertError> {
    use message::Command as To;
    let command = match command {
        VolumeCommand::Delete { volume, instance } => To::Delete(message::Delete {
            volume: volume.to_string(),
            life: instance.map(|instance| instance.0),
        }),
        VolumeCommand::Forget { vm, volume } => {
            let name = volume.as_ref().map_or_default(ToString::to_string);
            To::Forget(message::Forget { vm: vm.to_string(), name })
        }
        _ => return Err(too_new()),
    };
    Ok(v1::VolumeCommand { command: Some(command) })
}

pub(super) fn volume_from(command: v1::VolumeCommand) -> Result<VolumeCommand, ConvertError> {
    use message::Command as From;
    let unknown = || ConvertError::of("volume", "unknown to this server");
    Ok(match command.command.ok_or_else(unknown)? {
        From::Delete(delete) => {
            let instance = delete.life.map(Epoch);
            VolumeCommand::Delete { volume: volume_id(&delete.volume)?, instance }
        }
        From::Forget(forget) => {
            let volume = parse_optional("volume", &forget.name)?;
            VolumeCommand::Forget { vm: vm_id(&forget.vm)?, volume }
        }
    })
}
