//! Statuses and hints for rejected commands that affect volumes.

use blixard_api::hint::with_hint;
use blixard_core::model::rejection::VolumeRejection;
use blixard_model::Backing;
use tonic::Status;

pub(crate) fn rejection(rejection: &VolumeRejection) -> Status {
    let text = rejection.to_string();
    let precondition = |hint| with_hint(Status::failed_precondition(rejection.to_string()), hint);
    match rejection {
        VolumeRejection::Unknown { .. } | VolumeRejection::None { .. } => {
            with_hint(Status::not_found(text), "run `blixard volume list` to see the volumes")
        }
        VolumeRejection::Abandoned { id, instance } => {
            let hint = format!(
                "to delete it and its data, run `blixard volume delete {id} --instance {instance} --confirm`"
            );
            with_hint(Status::failed_precondition(text), &hint)
        }
        VolumeRejection::Overlaps { .. } => precondition(
            "use another path or `renamedFrom`, or stop the owner and run `blixard volume delete`, which leaves the files there",
        ),
        VolumeRejection::WhichHost { .. } => precondition(
            "list the directory on one host, set `placement.constraints`, or cordon the others until the VM has started",
        ),
        VolumeRejection::NeedsPath { .. } => precondition("deploy the VM first, and then repeat the command"),
        VolumeRejection::OtherForm { .. } | VolumeRejection::IsShare { .. } => {
            precondition("copy its files with `blixard snapshot cp` or `blixard backup cp`")
        }
        VolumeRejection::InUse { .. } => precondition("stop the VM first with `blixard vm stop`"),
        VolumeRejection::OtherImage { image, .. } => {
            with_hint(Status::failed_precondition(text), &changed_path_hint(Backing::decode(image)))
        }
        VolumeRejection::IsLocal { .. }
        | VolumeRejection::IsRbd { .. }
        | VolumeRejection::ImageTaken { .. } => precondition(
            "give the new volume a different name and image, or stop the VM and delete the old volume and \
             its data with `blixard volume delete`",
        ),
        VolumeRejection::OnSeveralHosts { .. } => precondition(
            "a VM's local volumes must be on one host; stop the VM and delete one volume and its data with \
             `blixard volume delete`",
        ),
        VolumeRejection::Elsewhere { .. }
        | VolumeRejection::Going { .. }
        | VolumeRejection::NotShared { .. } => Status::failed_precondition(text),
        VolumeRejection::MayBeWritten { .. } => precondition(
            "wait for the host to return, or make sure that it is powered off and run `blixard volume \
             forget` with the VM's name",
        ),
    }
}

/// The rejection does not record whether the volume is being renamed, so the hint covers both cases.
fn changed_path_hint(backing: Backing<'_>) -> String {
    let path_key = if backing.is_directory() { "the share's `source`" } else { "the volume's `image`" };
    let name_key = if backing.is_directory() { "tag" } else { "name" };
    format!(
        "to keep the data, leave {path_key} at {:?}; to start without it, use a new {name_key} without `renamedFrom`",
        backing.path()
    )
}

#[cfg(test)]
mod tests {
    use blixard_api::hint::hint_of;

    use super::*;

    #[test]
    fn changed_path_hint_covers_shares_and_renames() {
        for (image, expected) in [("/srv/a/", r#"`source` at "/srv/a""#), ("a.img", r#"`image` at "a.img""#)]
        {
            let refused =
                VolumeRejection::OtherImage { id: "db:data".parse().unwrap(), image: image.to_owned() };
            let hint = hint_of(&rejection(&refused)).unwrap();
            assert!(hint.contains(expected) && hint.contains("without `renamedFrom`"), "{hint}");
        }
    }
}
