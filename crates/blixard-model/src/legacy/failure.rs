//! How versions up to 12 tell the cause of a failure from its text.
//!
//! Hosts still use these words, because a cluster may be held at such a version.

use crate::FailureCause;

const EXITED: &str = "exited with status ";

impl FailureCause {
    /// The text that names this cause.
    pub fn words(self) -> String {
        match self {
            Self::Exited(status) => format!("{EXITED}{status}"),
            Self::Killed => "killed without a clean shutdown: ".to_owned(),
            Self::Paused => "paused: ".to_owned(),
            Self::NoLiveCopy => "the guest cannot be copied while it runs".to_owned(),
            Self::CpuDiffers => {
                "the target's CPU has another vendor, or lacks a feature of the guest's model".to_owned()
            }
            Self::Other => String::new(),
        }
    }
}

pub(crate) fn names_cause(text: &str, cause: FailureCause) -> bool {
    match cause {
        FailureCause::Exited(status) => exit_status(text) == Some(status),
        FailureCause::Killed | FailureCause::Paused => text.starts_with(&cause.words()),
        FailureCause::NoLiveCopy | FailureCause::CpuDiffers => text.contains(&cause.words()),
        FailureCause::Other => false,
    }
}

pub(crate) fn exit_status(text: &str) -> Option<i32> {
    text.strip_prefix(EXITED)?.split(';').next()?.parse().ok()
}
