//! What a host has found out about a running guest, besides its health. Recorded from state machine version 11.

use std::collections::{BTreeMap, BTreeSet};

use blixard_model::{Epoch, GenerationNumber};
use serde::{Deserialize, Serialize};

use crate::model::{HealthStatus, Phase, Run, Vm};

/// The most ports of one VM that its host checks.
pub const PORTS_CHECKED_MAX: usize = 64;
const CAUSE_MAX_BYTES: usize = 160;
const TEXT_MAX_BYTES: usize = 1024;

/// The default value is that of a guest without checked ports and without problems, and is never reported first.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Diagnosis {
    /// The checked ports that accept connections.
    pub open_ports: BTreeSet<u16>,
    /// The other checked ports, each with the cause.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub closed_ports: BTreeMap<u16, String>,
    /// Names the units that have failed or are in a crash loop.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub units: Option<String>,
    /// Describes the root file system, if it is filling or has files that a restart would erase.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub root: Option<String>,
    /// Whether a unit has failed while a rollout watches the VM, and has yet to show that it has recovered.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_recovering: bool,
    /// The path of an HTTP check that passes only with a redirect to HTTPS. That is no problem, because such a check may
    /// be all that an application offers. Recorded from state machine version 12.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub redirected_check: Option<String>,
    /// Stored only from state machine version 13.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_unkept_files: bool,
}

impl Diagnosis {
    /// Describes each problem for users.
    pub fn problems(&self) -> impl Iterator<Item = String> {
        let ports = self.closed_ports.keys().filter_map(|port| self.port_problem(*port));
        self.units.iter().chain(&self.root).cloned().chain(ports)
    }

    /// All problems in one line, if there are any.
    pub fn summary(&self) -> Option<String> {
        Some(self.problems().collect::<Vec<_>>().join("; ")).filter(|line| !line.is_empty())
    }

    pub fn port_problem(&self, port: u16) -> Option<String> {
        self.closed_ports.get(&port).map(|cause| format!("port {port} does not answer: {cause}"))
    }

    pub fn has_checked(&self, port: u16) -> bool {
        self.open_ports.contains(&port) || self.closed_ports.contains_key(&port)
    }

    /// Cuts a host's report to the size that the state stores.
    pub(crate) fn bounded(&self) -> Self {
        let cut =
            |text: &String, max| text.get(..text.floor_char_boundary(max)).unwrap_or_default().to_owned();
        let closed = self.closed_ports.iter().take(PORTS_CHECKED_MAX);
        Self {
            open_ports: self.open_ports.iter().copied().take(PORTS_CHECKED_MAX).collect(),
            closed_ports: closed.map(|(port, cause)| (*port, cut(cause, CAUSE_MAX_BYTES))).collect(),
            units: self.units.as_ref().map(|text| cut(text, TEXT_MAX_BYTES)),
            root: self.root.as_ref().map(|text| cut(text, TEXT_MAX_BYTES)),
            is_recovering: self.is_recovering,
            has_unkept_files: self.has_unkept_files,
            redirected_check: self.redirected_check.as_ref().map(|path| cut(path, CAUSE_MAX_BYTES)),
        }
    }
}

/// A diagnosis, and the run that it describes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct RunDiagnosis {
    pub epoch: Epoch,
    pub generation: GenerationNumber,
    pub diagnosis: Diagnosis,
}

impl RunDiagnosis {
    /// The diagnosis, if it describes this run.
    pub fn of(&self, epoch: Epoch, generation: GenerationNumber) -> Option<&Diagnosis> {
        ((self.epoch, self.generation) == (epoch, generation)).then_some(&self.diagnosis)
    }
}

impl Vm {
    /// The diagnosis of the guest that runs now, once it has booted.
    pub fn diagnosis(&self) -> Option<&Diagnosis> {
        match &self.run {
            Run::Placed { epoch, phase: Phase::Running { generation, health }, .. }
                if *health != HealthStatus::Pending =>
            {
                self.last_diagnosis.as_ref()?.of(*epoch, *generation)
            }
            _ => None,
        }
    }
}
