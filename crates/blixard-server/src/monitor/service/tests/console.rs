//! Who can read the console lines in a failure's reason.

use blixard_api::v1::vm_service_server::VmService as _;
use blixard_api::v1::{ExplainVmRequest, GetVmRequest, ListVmsRequest};
use blixard_core::access::state::Grants;
use blixard_core::vm::state::exit::CONSOLE_TAIL;

use super::*;
use crate::vm::service::VmApi;

fn from<T>(caller: &Caller, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.extensions_mut().insert(caller.clone());
    request
}

/// Every response that describes `shop/web`.
async fn responses(bench: &Bench, caller: Caller) -> [String; 6] {
    let api = VmApi { server: bench.server.clone(), hosts: Arc::new(super::hosts::Hosts(None)) };
    let vm = "shop/web".to_owned();
    let stale = true;
    let shown = api.get(from(&caller, GetVmRequest { vm: vm.clone(), stale })).await.unwrap();
    let listed = api.list(from(&caller, ListVmsRequest { stale, ..Default::default() })).await.unwrap();
    let explained = api.explain(from(&caller, ExplainVmRequest { vm, stale })).await.unwrap();
    let inputs = Inputs { caller, ..Inputs::of(bench) };
    [
        format!("{shown:?}"),
        format!("{listed:?}"),
        format!("{:?}", events::recent(&inputs.state, &inputs.caller, &RecentEventsRequest::default())),
        format!("{explained:?}"),
        format!("{:?}", health_of(&inputs.view())),
        format!("{:?}", overview::vms(&inputs.view(), &SearchVmsRequest::default())),
    ]
}

#[tokio::test]
async fn console_lines_need_the_role_operator_in_their_tenant() {
    for tail in [CONSOLE_TAIL, "; its console said last:\n"] {
        let bench = cluster();
        let reason = format!("exited with status 3{tail}hunter2");
        run(&bench, "shop/web", 2, VmReport::Failed { generation: FIRST, reason: reason.into() });
        let with = |role| {
            let roles = [("shop".parse().unwrap(), role), ("blog".parse().unwrap(), TenantRole::Deployer)];
            responses(&bench, Caller::unaudited(None, Grants { roles: roles.into(), ..Grants::default() }))
        };
        let viewer = with(TenantRole::Viewer).await;
        let operator = with(TenantRole::Operator).await;
        assert!(viewer[..3].iter().all(|text| text.contains("exited with status 3")), "{viewer:?}");
        assert_eq!(viewer.map(|text| text.contains("hunter2")), [false; 6]);
        assert_eq!(operator.map(|text| text.contains("hunter2")), [true, true, true, false, false, false]);
    }
}
