//! Converts a guest's diagnosis, and the expectations with which its host makes it.

use std::collections::BTreeSet;

use blixard_core::fencing::assignment::Expectations;
use blixard_core::model::{Diagnosis, VmReport};
use blixard_model::GenerationNumber;

use super::ConvertError;
use super::data::json_from;
use super::network::port_number;
use crate::v1::assignment;
use crate::v1::vm_report::Diagnosed;

pub(super) fn diagnosed_to(generation: GenerationNumber, diagnosis: &Diagnosis) -> Diagnosed {
    let closed = diagnosis.closed_ports.iter().map(|(port, cause)| (u32::from(*port), cause.clone()));
    Diagnosed {
        generation: generation.0,
        open_ports: ports_to(&diagnosis.open_ports),
        closed_ports: closed.collect(),
        units: diagnosis.units.clone(),
        root: diagnosis.root.clone(),
        is_recovering: diagnosis.is_recovering,
        has_unkept_files: diagnosis.has_unkept_files,
        redirected_check: diagnosis.redirected_check.clone(),
    }
}

pub(super) fn diagnosed_from(report: Diagnosed) -> Result<VmReport, ConvertError> {
    let closed = report.closed_ports.into_iter().map(|(port, cause)| Ok((port_number(port)?, cause)));
    let diagnosis = Diagnosis {
        open_ports: ports_from(report.open_ports)?,
        closed_ports: closed.collect::<Result<_, ConvertError>>()?,
        units: report.units,
        root: report.root,
        is_recovering: report.is_recovering,
        has_unkept_files: report.has_unkept_files,
        redirected_check: report.redirected_check,
    };
    Ok(VmReport::Diagnosed {
        generation: GenerationNumber(report.generation),
        diagnosis: Box::new(diagnosis),
    })
}

pub(super) fn expectations_to(expected: &Expectations) -> assignment::Expectations {
    let options = &expected.check_options;
    assignment::Expectations {
        ports: ports_to(&expected.ports),
        required: ports_to(&expected.required),
        is_proven: expected.is_proven,
        check_options_json: if options.is_empty() {
            String::new()
        } else {
            serde_json::json!(options).to_string()
        },
        reports_redirects: expected.reports_redirects,
    }
}

pub(super) fn expectations_from(expected: assignment::Expectations) -> Result<Expectations, ConvertError> {
    Ok(Expectations {
        check_options: json_from("check_options_json", &expected.check_options_json)?,
        reports_redirects: expected.reports_redirects,
        ports: ports_from(expected.ports)?,
        required: ports_from(expected.required)?,
        is_proven: expected.is_proven,
    })
}

fn ports_to(ports: &BTreeSet<u16>) -> Vec<u32> {
    ports.iter().copied().map(u32::from).collect()
}

fn ports_from(ports: Vec<u32>) -> Result<BTreeSet<u16>, ConvertError> {
    ports.into_iter().map(port_number).collect()
}
