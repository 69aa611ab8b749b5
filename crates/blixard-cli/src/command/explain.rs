//! `blixard vm explain`.

use blixard_proto::v1::ExplainVmRequest;
use blixard_types::VmId;

use super::{Session, call};
use crate::error::Failure;
use crate::output::explain::{Explanation, explanation};

pub(super) async fn run(session: &mut Session<'_>, vm: &VmId, stale: bool) -> Result<(), Failure> {
    let request = ExplainVmRequest { vm: vm.to_string(), stale };
    let response = Explanation::from(session.vms().explain(call(request)).await?.into_inner());
    session.print(&response, |out| explanation(out, &response))
}
