//! Decides when a host reports a guest's diagnosis.

use blixard_model::Epoch;

use super::VmMemory;
use crate::fencing::assignment::RunIntent;
use crate::model::{Diagnosis, RunDiagnosis, VmReport};

/// The diagnosis that the cluster has of a VM.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum ReportedDiagnosis {
    #[default]
    None,
    /// A report was sent, but not acknowledged.
    Unknown,
    Known(RunDiagnosis),
}

impl VmMemory {
    /// Records a report that the cluster has accepted, if it is a diagnosis. Returns any other report.
    pub fn accept_diagnosis(&mut self, epoch: Epoch, report: VmReport) -> Option<VmReport> {
        let VmReport::Diagnosed { generation, diagnosis } = report else { return Some(report) };
        self.reported_diagnosis =
            ReportedDiagnosis::Known(RunDiagnosis { epoch, generation, diagnosis: *diagnosis });
        None
    }

    /// The newest diagnosis of the running hypervisor, by this daemon or an earlier one.
    pub(crate) fn latest_diagnosis(&self, run: &RunIntent) -> Option<&Diagnosis> {
        self.diagnosis.as_ref().or_else(|| match &self.reported_diagnosis {
            ReportedDiagnosis::Known(known) if self.is_adopted => {
                known.of(self.running?.epoch, run.generation)
            }
            _ => None,
        })
    }

    /// The report that brings the cluster up to date, if one is needed.
    pub(super) fn diagnosis_report(&self, epoch: Epoch, run: &RunIntent) -> Option<VmReport> {
        let empty = Diagnosis::default();
        // A leader that cannot decode a diagnosis sends no expectations.
        let current = if run.expectations.is_some() { self.diagnosis.as_ref()? } else { &empty };
        let reported = match &self.reported_diagnosis {
            ReportedDiagnosis::None => Some(&empty),
            ReportedDiagnosis::Unknown => None,
            ReportedDiagnosis::Known(known) => known.of(epoch, run.generation).or(Some(&empty)),
        };
        (reported != Some(current))
            .then(|| VmReport::Diagnosed { generation: run.generation, diagnosis: Box::new(current.clone()) })
    }
}
