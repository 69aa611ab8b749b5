//! The rules and the canonical JSON of a stored spec.

use serde_json::{Value, json};

use crate::definition::{CheckTarget, Definition, VmKind};

fn base() -> Value {
    json!({ "schema": 1, "resources": { "vcpus": 1, "memoryMib": 128 } })
}

/// The base spec with one value set at a dotted path.
fn with(pointer: &str, value: Value) -> Value {
    let mut json = base();
    let mut at = &mut json;
    for key in pointer.split('.') {
        at = &mut at[key];
    }
    *at = value;
    json
}

fn refused(json: &Value) -> String {
    crate::legacy::read(json).unwrap_err().to_string()
}

#[test]
fn omitted_fields_have_defaults() {
    let spec = crate::legacy::read(&base()).unwrap();
    assert_eq!(spec, Definition::minimal(1, 128));
    insta::assert_snapshot!(spec.to_legacy().to_json(), @r#"{"schema":1,"tenant":"default","kind":"service","resources":{"vcpus":1,"memoryMib":128,"overheadMib":256},"hypervisor":"qemu","kvm":"preferred","notify":false,"canShutdown":false,"stopTimeoutMs":30000,"health":{"activeForMs":3000,"deadlineMs":120000,"checks":[]},"restart":{"delayMs":1000,"burst":5,"withinMs":120000},"placement":{"onPartition":"stop","constraints":[],"affinity":{},"antiAffinity":{},"priority":0},"update":{"rollback":true},"account":null,"interfaces":[],"volumes":[],"shares":[],"vsockCid":null,"devices":[],"credentials":{},"labels":{}}"#);
}

#[test]
fn canonical_json_round_trips() {
    let mut spec = Definition::minimal(2, 256);
    spec.health.checks = vec![
        CheckTarget::Tcp { address: "10.0.0.2:80".into() }.into(),
        CheckTarget::Http { address: "[::1]:80".into(), path: "/".into(), host: None }.into(),
    ];
    spec.labels.insert("tier".into(), "web".into());
    spec.vsock_cid = Some(3);
    let json: Value = serde_json::from_str(&spec.to_legacy().to_json()).unwrap();
    assert_eq!(crate::legacy::read(&json).unwrap(), spec);
}

#[test]
fn invalid_value_is_reported_with_key_and_rule() {
    let mut table = String::new();
    let interface = json!([{ "kind": "tap", "id": "vm-a", "mac": "02:00:00:00:00:01" }]);
    for (pointer, value) in [
        ("schema", json!(2)),
        ("schema", json!("1")),
        ("memory", json!(1)),
        ("resources", json!({ "vcpus": 1 })),
        ("resources.vcpus", json!(0)),
        ("resources.vcpus", json!(-1)),
        ("resources.vcpus", json!(1.5)),
        ("resources.vcpus", json!(99_999)),
        ("resources.memoryMib", json!(u64::MAX)),
        ("resources.memoryMib", json!("128")),
        ("resources.memoryMb", json!(128)),
        ("tenant", json!("../etc")),
        ("stopTimeoutMs", json!(3_600_001)),
        ("restart", json!({ "delayMs": 1 })),
        ("health", json!({ "deadlineMs": 0 })),
        ("health", json!({ "checks": [{ "kind": "tcp", "address": "guest" }] })),
        ("health", json!({ "checks": [{ "kind": "http", "address": "10.0.0.1:80", "path": "/a b" }] })),
        ("health", json!({ "checks": [{ "kind": "ping" }] })),
        ("hypervisor", json!("xen")),
        ("kind", json!("once")),
        ("vsockCid", json!(2)),
        ("interfaces", json!([{ "kind": "tap", "id": "sixteen-bytes-id", "mac": "02:00:00:00:00:01" }])),
        ("interfaces", json!([{ "kind": "tap", "id": "vm-a", "mac": "01:00:00:00:00:01" }])),
        ("interfaces", json!([interface[0], interface[0]])),
        ("volumes", json!([{ "name": "data", "image": "../data.img", "sizeMib": 1 }])),
        ("volumes", json!([{ "name": "data", "image": "data.img", "sizeMib": 0 }])),
        ("placement", json!({ "constraints": [{ "label": "zone", "operator": "in" }] })),
        ("placement", json!({ "preferences": [{ "label": "zone", "operator": "in" }] })),
    ] {
        table += &format!("{pointer} = {value}\n    {}\n", refused(&with(pointer, value.clone())));
    }
    insta::assert_snapshot!(table, @r#"
    schema = 2
        schema: schema 2 is not supported, this version reads schema 1
    schema = "1"
        schema: schema "1" is not supported, this version reads schema 1
    memory = 1
        memory: unknown field `memory`, expected one of `schema`, `tenant`, `kind`, `resources`, `hypervisor`, `kvm`, `notify`, `canShutdown`, `liveMigration`, `stopTimeoutMs`, `health`, `restart`, `placement`, `update`, `account`, `interfaces`, `volumes`, `shares`, `vsockCid`, `devices`, `credentials`, `labels`, `agent`, `identity`, `network`, `ports`, `secrets`, `generatedSecrets`, `hostKey`, `schedule`, `timeoutMs`, `arguments`, `isolated`, `replicas`, `backup`, `autoBackup`, `renamedFrom`, `autostart`
    resources = {"vcpus":1}
        resources: missing field `memoryMib`
    resources.vcpus = 0
        resources.vcpus: 0 is out of range, expected 1 to 1024
    resources.vcpus = -1
        resources.vcpus: invalid value: integer `-1`, expected u32
    resources.vcpus = 1.5
        resources.vcpus: invalid type: floating point `1.5`, expected u32
    resources.vcpus = 99999
        resources.vcpus: 99999 is out of range, expected 1 to 1024
    resources.memoryMib = 18446744073709551615
        resources.memoryMib: 18446744073709551615 is out of range, expected 16 to 16777216
    resources.memoryMib = "128"
        resources.memoryMib: invalid value: string "128", expected a whole number of MiB, or a size such as "4GiB"
    resources.memoryMb = 128
        resources.memoryMb: unknown field `memoryMb`, expected one of `vcpus`, `memoryMib`, `overheadMib`
    tenant = "../etc"
        tenant: the tenant name "../etc" must be lower-case letters, digits and `-`, beginning and ending with a letter or digit
    stopTimeoutMs = 3600001
        stopTimeoutMs: 3600001 is out of range, expected 0 to 3600000
    restart = {"delayMs":1}
        restart.delayMs: 1 is out of range, expected 1000 to 3600000
    health = {"deadlineMs":0}
        health.deadlineMs: 0 is out of range, expected 1000 to 86400000
    health = {"checks":[{"address":"guest","kind":"tcp"}]}
        health.checks[0].address: "guest" is not allowed: expected address:port, as in 10.0.0.2:80 or [fd00::2]:80
    health = {"checks":[{"address":"10.0.0.1:80","kind":"http","path":"/a b"}]}
        health.checks[0].path: "/a b" is not allowed: expected a path that begins with `/` and has no spaces or control characters
    health = {"checks":[{"kind":"ping"}]}
        health.checks[0].kind: unknown variant `ping`, expected one of `tcp`, `http`, `command`
    hypervisor = "xen"
        hypervisor: unknown variant `xen`, expected one of `qemu`, `cloud-hypervisor`, `firecracker`, `crosvm`, `kvmtool`, `stratovirt`, `alioth`
    kind = "once"
        kind: unknown variant `once`, expected `service` or `task`
    vsockCid = 2
        vsockCid: 2 is out of range, expected 3 to 4294967294
    interfaces = [{"id":"sixteen-bytes-id","kind":"tap","mac":"02:00:00:00:00:01"}]
        interfaces[0].id: "sixteen-bytes-id" is not allowed: an interface name has 1 to 15 letters, digits, `-`, `_` or `.`
    interfaces = [{"id":"vm-a","kind":"tap","mac":"01:00:00:00:00:01"}]
        interfaces[0].mac: "01:00:00:00:00:01" is not allowed: expected a unicast address as in 02:00:00:00:00:01
    interfaces = [{"id":"vm-a","kind":"tap","mac":"02:00:00:00:00:01"},{"id":"vm-a","kind":"tap","mac":"02:00:00:00:00:01"}]
        interfaces[1].id: "vm-a" is used twice
    volumes = [{"image":"../data.img","name":"data","sizeMib":1}]
        volumes[0].image: "../data.img" is not allowed: write the path without `.` and `..`
    volumes = [{"image":"data.img","name":"data","sizeMib":0}]
        volumes[0].sizeMib: 0 is out of range, expected 1 to 1073741824
    placement = {"constraints":[{"label":"zone","operator":"in"}]}
        placement.constraints[0].values: "" is not allowed: `in` and `not-in` take at least one value, `exists` and `absent` none
    placement = {"preferences":[{"label":"zone","operator":"in"}]}
        placement.preferences[0].values: "" is not allowed: `in` and `not-in` take at least one value, `exists` and `absent` none
    "#);
}

#[test]
fn credential_path_stays_in_tenant_directory() {
    let mut table = String::new();
    for secret in [
        json!({ "a/b": "secret" }),
        json!({ "key": "/etc/shadow" }),
        json!({ "key": "../other/key" }),
        json!({ "key": "web/.hidden" }),
        json!({ "key": "web/key.cred" }),
    ] {
        table += &format!("credentials = {secret}\n    {}\n", refused(&with("credentials", secret.clone())));
    }
    insta::assert_snapshot!(table, @r#"
    credentials = {"a/b":"secret"}
        credentials: "a/b" is not allowed: a credential's name has letters, digits, `-`, `_` or `.`
    credentials = {"key":"/etc/shadow"}
        credentials.key: "/etc/shadow" is not allowed: expected a path relative to the tenant's credentials directory, such as `web/key`, without `..` or the suffix `.cred`
    credentials = {"key":"../other/key"}
        credentials.key: "../other/key" is not allowed: expected a path relative to the tenant's credentials directory, such as `web/key`, without `..` or the suffix `.cred`
    credentials = {"key":"web/.hidden"}
        credentials.key: "web/.hidden" is not allowed: expected a path relative to the tenant's credentials directory, such as `web/key`, without `..` or the suffix `.cred`
    credentials = {"key":"web/key.cred"}
        credentials.key: "web/key.cred" is not allowed: expected a path relative to the tenant's credentials directory, such as `web/key`, without `..` or the suffix `.cred`
    "#);
}

#[test]
fn task_cannot_have_health_checks() {
    let mut task = with("kind", json!("task"));
    assert_eq!(crate::legacy::read(&task).unwrap().kind, VmKind::Task);
    task["health"] = json!({ "checks": [{ "kind": "tcp", "address": "10.0.0.2:80" }] });
    insta::assert_snapshot!(refused(&task), @r#"health.checks: "task" is not allowed: a task cannot have health checks"#);
}

#[test]
fn invalid_volumes_are_rejected() {
    let mut table = String::new();
    for (pointer, value) in [
        ("volumes", json!([{ "name": "data", "image": "/dev/sda", "sizeMib": 1, "kind": "ephemeral" }])),
        ("volumes", json!([{ "name": "data", "image": "/dev/../etc", "sizeMib": 1, "kind": "shared" }])),
        (
            "volumes",
            json!([
                { "name": "a", "image": "disks", "sizeMib": 1 },
                { "name": "b", "image": "disks/b.img", "sizeMib": 1 }
            ]),
        ),
        ("volumes", json!([{ "name": "data", "image": "d", "sizeMib": 1, "fsType": "zfs" }])),
        ("volumes", json!([{ "name": "data", "image": "d", "sizeMib": 1, "label": "data" }])),
        (
            "volumes",
            json!([{ "name": "data", "image": "d", "sizeMib": 1, "fsType": "ext4", "label": "-d/etc" }]),
        ),
    ] {
        table += &format!("{pointer} = {value}\n    {}\n", refused(&with(pointer, value.clone())));
    }
    insta::assert_snapshot!(table, @r#"
    volumes = [{"image":"/dev/sda","kind":"ephemeral","name":"data","sizeMib":1}]
        volumes[0].image: "/dev/sda" is not allowed: expected a path inside the VM's state directory
    volumes = [{"image":"/dev/../etc","kind":"shared","name":"data","sizeMib":1}]
        volumes[0].image: "/dev/../etc" is not allowed: write the path without `.` and `..`
    volumes = [{"image":"disks","name":"a","sizeMib":1},{"image":"disks/b.img","name":"b","sizeMib":1}]
        volumes[1].image: "disks" is used twice
    volumes = [{"fsType":"zfs","image":"d","name":"data","sizeMib":1}]
        volumes[0].fsType: unknown variant `zfs`, expected one of `ext2`, `ext3`, `ext4`, `xfs`, `btrfs`, `vfat`
    volumes = [{"image":"d","label":"data","name":"data","sizeMib":1}]
        volumes[0].label: "data" is not allowed: a label needs `fsType`, has 1 to 16 letters, digits, `-` or `_` (vfat 11, xfs 12), and must not start with `-`
    volumes = [{"fsType":"ext4","image":"d","label":"-d/etc","name":"data","sizeMib":1}]
        volumes[0].label: "-d/etc" is not allowed: a label needs `fsType`, has 1 to 16 letters, digits, `-` or `_` (vfat 11, xfs 12), and must not start with `-`
    "#);
}

#[test]
fn duplicate_mac_bad_bridge_and_account_are_rejected() {
    let mut table = String::new();
    let tap = |id| json!({ "kind": "tap", "id": id, "mac": "02:00:00:00:00:01" });
    for (pointer, value) in [
        ("interfaces", json!([tap("vm-a"), tap("vm-b")])),
        ("interfaces", json!([{ "kind": "tap", "id": "a", "mac": "02:00:00:00:00:01", "bridge": "a b" }])),
        ("account", json!({ "user": "microvm" })),
        ("account", json!({ "user": "0", "group": "kvm" })),
        ("account", json!({ "user": "microvm", "group": "%i" })),
        ("account", json!({ "user": "blixard-vm-7", "group": "blixard-vm-7" })),
    ] {
        table += &format!("{pointer} = {value}\n    {}\n", refused(&with(pointer, value.clone())));
    }
    insta::assert_snapshot!(table, @r#"
    interfaces = [{"id":"vm-a","kind":"tap","mac":"02:00:00:00:00:01"},{"id":"vm-b","kind":"tap","mac":"02:00:00:00:00:01"}]
        interfaces[1].mac: "02:00:00:00:00:01" is used twice
    interfaces = [{"bridge":"a b","id":"a","kind":"tap","mac":"02:00:00:00:00:01"}]
        interfaces[0].bridge: "a b" is not allowed: an interface name has 1 to 15 letters, digits, `-`, `_` or `.`
    account = {"user":"microvm"}
        account: missing field `group`
    account = {"group":"kvm","user":"0"}
        account.user: "0" is not allowed: an account name has at most 31 lower-case letters, digits, `_` or `-`
    account = {"group":"%i","user":"microvm"}
        account.group: "%i" is not allowed: an account name has at most 31 lower-case letters, digits, `_` or `-`
    account = {"group":"blixard-vm-7","user":"blixard-vm-7"}
        account.user: "blixard-vm-7" is not allowed: this name is reserved for dedicated VM accounts; omit `account` to get one
    "#);
}

#[test]
fn share_needs_unique_tag_socket_and_normal_path() {
    let share = |tag: &str, source: &str, socket: &str| json!({ "tag": tag, "source": source, "protocol": "virtiofs", "socket": socket });
    let sound = json!([share("store", "/nix/store", "store.sock"), { "tag": "srv", "source": "/srv", "protocol": "9p", "readOnly": true }]);
    let spec = crate::legacy::read(&with("shares", sound.clone())).unwrap();
    assert_eq!(serde_json::to_value(&spec.shares).unwrap(), sound);
    assert!(spec.shares[0].is_store() && !spec.shares[1].is_store());
    let mut table = String::new();
    for value in [
        json!([share("a b", "/srv", "a.sock")]),
        json!([share("a", "/srv/../etc", "a.sock")]),
        json!([share("a", "/srv/", "a.sock")]),
        json!([share("a", "../srv", "a.sock")]),
        json!([share("a", "/srv", "../other/a.sock")]),
        json!([{ "tag": "a", "source": "/srv", "protocol": "virtiofs" }]),
        json!([share("a", "/srv", "a.sock"), share("a", "/srv", "b.sock")]),
        json!([share("a", "/srv", "a.sock"), share("b", "/srv", "a.sock")]),
    ] {
        table += &format!("{}\n", refused(&with("shares", value)));
    }
    insta::assert_snapshot!(table, @r#"
    shares[0].tag: "a b" is not allowed: a tag has 1 to 36 letters, digits, `-`, `_` or `.`, and must not start with `.`
    shares[0].source: "/srv/../etc" is not allowed: expected a path without `.`, `..` or a trailing slash
    shares[0].source: "/srv/" is not allowed: expected a path without `.`, `..` or a trailing slash
    shares[0].source: "../srv" is not allowed: expected a path without `.`, `..` or a trailing slash
    shares[0].socket: "../other/a.sock" is not allowed: virtiofs needs the name of a socket in the VM's directory, such as `store.sock`
    shares[0].socket: "" is not allowed: virtiofs needs the name of a socket in the VM's directory, such as `store.sock`
    shares[1].tag: "a" is used twice
    shares[1].socket: "a.sock" is used twice
    "#);
}

#[test]
fn devices_must_be_unique_pci_addresses() {
    let sound = json!(["0000:01:00.0", "0000:01:00.1"]);
    assert_eq!(crate::legacy::read(&with("devices", sound)).unwrap().devices.len(), 2);
    let mut table = String::new();
    for device in [
        "01:00.0",
        "0000:0A:00.0",
        "0000:0x:00.0",
        "0000:01:00.0,x-igd-opregion=on",
        "../0000:01:00.0",
        "0000:01:00.00",
    ] {
        table += &format!("{}\n", refused(&with("devices", json!([device]))));
    }
    table += &refused(&with("devices", json!(["0000:01:00.0", "0000:01:00.0"])));
    insta::assert_snapshot!(table, @r#"
    devices[0]: "01:00.0" is not allowed: expected a PCI address such as 0000:01:00.0 (for a USB device, pass through its controller)
    devices[0]: "0000:0A:00.0" is not allowed: expected a PCI address such as 0000:01:00.0 (for a USB device, pass through its controller)
    devices[0]: "0000:0x:00.0" is not allowed: expected a PCI address such as 0000:01:00.0 (for a USB device, pass through its controller)
    devices[0]: "0000:01:00.0,x-igd-opregion=on" is not allowed: expected a PCI address such as 0000:01:00.0 (for a USB device, pass through its controller)
    devices[0]: "../0000:01:00.0" is not allowed: expected a PCI address such as 0000:01:00.0 (for a USB device, pass through its controller)
    devices[0]: "0000:01:00.00" is not allowed: expected a PCI address such as 0000:01:00.0 (for a USB device, pass through its controller)
    devices[1]: "0000:01:00.0" is used twice
    "#);
}

#[test]
fn non_object_or_empty_spec_is_rejected() {
    insta::assert_snapshot!(refused(&Value::Null), @"spec: expected an attribute set, got nothing");
    insta::assert_snapshot!(refused(&json!([])), @"spec: expected an attribute set, got a list");
    insta::assert_snapshot!(refused(&json!({})), @"spec: missing field `schema`");
}
