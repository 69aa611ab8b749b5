use super::*;

pub(crate) fn healthy() -> Machine {
    Machine {
        kvm: Ok(()),
        nix_version: Some("nix (Nix) 2.26.3\n".to_owned()),
        has_nix_daemon_socket: true,
        systemd_version: Some("systemd 257 (257.8-1)\n+PAM +AUDIT\n".to_owned()),
        cgroup_controllers: Some("cpuset cpu io memory pids\n".to_owned()),
        disks: vec![Disk { path: "/nix/store".into(), free_bytes: Some(20 << 30) }],
        clock_synchronized: Some(true),
    }
}

#[test]
fn healthy_machine_passes_every_check() {
    assert!(check_machine(&healthy()).iter().all(|check| check.status == Status::Ok));
}

#[test]
fn every_problem_has_status_and_fix() {
    let free = |free_bytes| disk(&Disk { path: "/".into(), free_bytes });
    let warnings = [
        kvm(Err(io::ErrorKind::NotFound)),
        kvm(Err(io::ErrorKind::PermissionDenied)),
        systemd(Some("")),
        cgroups(Some("cpuset memory pids")),
        free(Some(FREE_BYTES_MIN)),
        free(None),
        clock(Some(false)),
        clock(None),
    ];
    let failures = [
        nix(None, true),
        nix(Some("nix (Nix) 2.9.2"), true),
        nix(Some("nix (Nix) 2.26.3"), false),
        systemd(None),
        systemd(Some("systemd 256 (256.4)")),
        cgroups(None),
        free(Some(FREE_BYTES_MIN - 1)),
    ];
    for (checks, status) in [(&warnings[..], Status::Warning), (&failures[..], Status::Failed)] {
        for check in checks {
            assert!(check.status == status && check.fix.is_some(), "{check:?}");
        }
    }
}

#[test]
fn nix_forks_and_prereleases_are_accepted() {
    for text in [
        "nix (Lix, like Nix) 2.91.1\nSystem type: x",
        "nix (Determinate Nix 3.6.2) 2.29.0",
        "nix (Nix) 2.35pre1",
    ] {
        assert_eq!(nix(Some(text), true).status, Status::Ok, "{text}");
    }
}
