//! The pages that show a guest's journal and figures, and the output of a task's run.

use blixard_api::v1::*;

use super::Client;

async fn client() -> Client {
    let client = Client::signed_in().await;
    let (vm, node, volume) = ("a/b".to_owned(), "n1".to_owned(), "a/b:data".to_owned());
    let spec = r#"{"agent": {}, "resources": {"memoryMib": 384}}"#.to_owned();
    let shown =
        Vm { vm: vm.clone(), node: node.clone(), spec, running_generation: Some(1), ..Default::default() };
    client.api.returns("VmService/Get", &shown);
    let volumes = vec![Volume { volume: volume.clone(), node, in_use: true, ..Default::default() }];
    client.api.returns("VolumeService/List", &ListVolumesResponse { volumes, ..Default::default() });
    let sample =
        UsageSample { guest_memory_used_bytes: Some(57 << 20), guest_load: Some(1.5), ..Default::default() };
    let volumes = vec![VolumeUsage { volume, used_bytes: 95, available_bytes: 5, ..VolumeUsage::default() }];
    let vms = vec![VmUsage { vm, sample: Some(sample), volumes, ..Default::default() }];
    client.api.returns("MonitoringService/Usage", &UsageResponse { vms, nodes: Vec::new() });
    client
}

#[tokio::test]
async fn guest_figures_are_on_the_vm_and_volume_pages() {
    let mut client = client().await;
    for (path, text) in [
        ("/vms/a/b", "57.0 MiB"),
        ("/vms/a/b", "1.50"),
        ("/vms/a/b", "Volume data"),
        ("/volumes", r#"value="95" max="100""#),
    ] {
        client.shows(path, text).await;
    }
}

#[tokio::test]
async fn empty_unit_shows_the_whole_journal() {
    let mut client = client().await;
    let entry =
        GuestJournalEntry { identifier: "kernel".to_owned(), text: "<oom>".to_owned(), ..Default::default() };
    client.api.returns("GuestService/QueryJournal", &entry);
    client.shows("/vms/a/b/logs?unit=", "kernel: &lt;oom&gt;").await;
    assert_eq!(client.api.received::<JournalQuery>("GuestService/QueryJournal").unwrap().units.len(), 0);
}

/// The fake returns the same run as the next one, so both start at the time 5.
#[tokio::test]
async fn output_of_a_run_ends_at_the_next_run() {
    let mut client = client().await;
    client.api.returns("TaskService/Wait", &TaskRun { started_at_ms: 5, ..Default::default() });
    for (at_ms, expected) in [(4, "the line"), (5, "No output")] {
        let response = LogLine { at_ms, text: "the line".to_owned(), ..Default::default() };
        client.api.returns("VmService/Logs", &response);
        client.shows("/vms/a/b/logs?run=3", expected).await;
    }
    assert_eq!(client.api.received::<LogsRequest>("VmService/Logs").unwrap().since_ms, Some(5));
}
