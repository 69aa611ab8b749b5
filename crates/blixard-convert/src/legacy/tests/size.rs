//! The size of encoded deployments.

use blixard_model::settings::DataSettings;

use super::*;

#[test]
fn single_vm_deployment_overhead_is_under_1_kib() {
    let long = |length: usize| "n".repeat(length);
    // The longest store path name that Nix allows, and the longest VM name without dashes.
    let vm = format!("{}/{}", long(63), long(63));
    let built = definition(&vm, &long(211), rich_spec());
    let spec = built.spec.to_legacy().to_json().len();
    let whole = encode_envelope(&envelope(deploy(TakeOver::Allow, vec![built]))).unwrap().len();
    assert!(whole - spec < 1024, "{} bytes beyond the spec", whole - spec);
}

/// The sizes are in docs/dev/benchmarks.md.
#[test]
fn sizes_in_both_encodings_are_as_documented() {
    let vm = || "shop/web".parse().unwrap();
    let report = VmReport::Running { generation: GenerationNumber(3), health: HealthStatus::Healthy };
    let commands = [
        Command::Place { vm: vm(), node: NodeId(2), epoch: Epoch(7) },
        Command::Report {
            node: NodeId(2),
            daemon: DaemonId([200; 16]),
            sequence: 90,
            vm: vm(),
            epoch: Epoch(7),
            report,
        },
        deploy(TakeOver::Refuse, vec![definition("shop/web", "microvm-qemu-web", rich_spec())]),
    ];
    let sizes = commands.map(envelope).map(|entry| {
        [Encoding::Legacy, Encoding::Current]
            .map(|encoding| encode_envelope_as(&entry, encoding).unwrap().len())
    });
    assert_eq!(sizes, [[44, 75], [72, 192], [1061, 1456]]);
}

#[test]
fn overhead_with_cached_evaluation_is_under_1_kib() {
    let name = "n".repeat(40);
    let built = definition(&format!("{name}/{name}"), &name, rich_spec());
    let spec = built.spec.to_legacy().to_json().len();
    let remember = Command::CacheEvaluation(CacheEvaluation {
        name: None,
        key: EvaluationKey(Sha256Hash::of(b"key")),
        vms: vec![CachedVm {
            data: DataSettings::default(),
            guarded_paths: [].into(),
            attribute: name,
            drv: built.drv.clone(),
            out: built.closure.root.clone(),
            system: built.system.clone(),
            spec: built.spec.to_legacy().digest(),
            rollout: Rollout::default(),
        }],
        on_failure: OnFailure::default(),
        configurations: None,
    });
    let commands = [deploy(TakeOver::Allow, vec![built]), remember];
    let whole: usize =
        commands.into_iter().map(|command| encode_envelope(&envelope(command)).unwrap().len()).sum();
    assert!(whole - spec < 1024, "{} bytes beyond the spec", whole - spec);
}

#[test]
fn deployment_of_500_vms_fits_in_one_command() {
    let name = "n".repeat(40);
    let vms = (0..500).map(|number| {
        let vm = format!("{name}/{name}-{number}");
        definition(&vm, &format!("microvm-qemu-{name}-{number}"), rich_spec())
    });
    let size = encode_envelope_as(&envelope(deploy(TakeOver::Allow, vms.collect())), Encoding::Current)
        .unwrap()
        .len();
    assert!(size <= blixard_core::model::command::COMMAND_MAX_BYTES, "{size} bytes");
}
