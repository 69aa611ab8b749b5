//! The items of `blixard_types::spec` in release 0.3.0. **Never edit this file.**

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::error::Error;
use std::fmt::Debug;
use std::fmt::Display;
use std::hash::Hash;
use std::net::Ipv4Addr;
use std::str::FromStr;

use blixard_types::*;
use schemars::JsonSchema;
use serde::Serialize;
use serde::de::DeserializeOwned;

#[rustfmt::skip]
fn released<'a>() {
    let _: &str = spec::ARGUMENTS_CREDENTIAL;
    literal!(spec::Account { user: String, group: String });
    let _: fn(&spec::Account, &str, &str) -> Result<(u32, u32), spec::NoAccount> = spec::Account::numbers;
    implements!(spec::Account: Clone, Debug, DeserializeOwned, Eq, JsonSchema, PartialEq, Send, Serialize, Sync);

    literal!(spec::Agent { transport: spec::AgentTransport, socket: String });
    implements!(spec::Agent: Clone, Debug, DeserializeOwned, Display, Eq, FromStr, JsonSchema, PartialEq, Send, Serialize,
        Sync);

    variants!(spec::AgentTransport { Serial, Vsock });
    implements!(spec::AgentTransport: Clone, Copy, Debug, DeserializeOwned, Eq, JsonSchema, PartialEq, Send, Serialize,
        Sync);

    readable!(spec::Auth { vm: String, port: String, path: spec::RequestTarget, headers: BTreeSet<spec::HeaderName>,
        except: BTreeSet<spec::PathPrefix> });
    let _: fn(&spec::Auth, &TenantName) -> Option<VmId> = spec::Auth::workload;
    implements!(spec::Auth: Clone, Debug, DeserializeOwned, Eq, JsonSchema, PartialEq, Send, Serialize, Sync);

    literal!(spec::Backup { to: RepositoryName, schedule: Option<spec::Schedule>, keep: spec::Keep });
    implements!(spec::Backup: Clone, Debug, DeserializeOwned, Eq, JsonSchema, PartialEq, Send, Serialize, Sync);

    variants!(spec::Check { Tcp { address: String }, Http { address: String, path: String, host: Option<String> }, Command {
        argv: Vec<String> } });
    let _: fn(&spec::Check) -> bool = spec::Check::has_host;
    let _: fn(&mut spec::Check, fn(u16) -> Option<String>) = spec::Check::default_host;
    let _: fn(&spec::Check) -> Option<u16> = spec::Check::own_port;
    let _: fn(&spec::Check, Ipv4Addr) -> spec::Check = spec::Check::at;
    implements!(spec::Check: Clone, Debug, DeserializeOwned, Eq, JsonSchema, PartialEq, Send, Serialize, Sync);

    variants!(spec::Claim { Interface { 0: String }, Mac { 0: String }, VsockCid { 0: u32 }, Port { 0: spec::Protocol, 1: u16
        } });
    let _: fn(&spec::Claim) -> String = spec::Claim::stored_text;
    implements!(spec::Claim: Clone, Debug, Display, Eq, Hash, Ord, PartialEq, PartialOrd, Send, Sync);

    literal!(spec::Constraint { label: String, operator: spec::ConstraintOperator, values: Vec<String> });
    let _: fn(&spec::Constraint, Option<&str>) -> bool = spec::Constraint::holds;
    implements!(spec::Constraint: Clone, Debug, DeserializeOwned, Display, Eq, JsonSchema, Ord, PartialEq, PartialOrd, Send,
        Serialize, Sync);

    variants!(spec::ConstraintOperator { In, NotIn, Exists, Absent });
    implements!(spec::ConstraintOperator: Clone, Copy, Debug, DeserializeOwned, Eq, JsonSchema, Ord, PartialEq, PartialOrd,
        Send, Serialize, Sync);

    let _: usize = spec::DOMAINS_MAX;
    readable!(spec::DataSettings { renamed_from: Option<VmId>, renamed_volumes: BTreeMap<VolumeName, VolumeName>,
        mount_points: BTreeMap<VolumeName, String>, starts_empty: bool, verify: Option<spec::Schedule>,
        disposable: BTreeSet<String>, has_auto_partition: bool, http: spec::HttpRoutes, starts_stopped: bool });
    let _: fn(&spec::DataSettings) -> bool = spec::DataSettings::is_default;
    let _: fn(&serde_json::Value, &spec::Spec) -> Result<spec::DataSettings, spec::SpecError> = spec::DataSettings::parse;
    let _: fn(&spec::DataSettings, &mut serde_json::Value, &spec::Spec) = spec::DataSettings::write;
    implements!(spec::DataSettings: Clone, Debug, Default, DeserializeOwned, Eq, PartialEq, Send, Serialize, Sync);

    let _: &str = spec::ENV_AGENT;
    let _: &str = spec::ENV_ARGUMENTS;
    let _: &str = spec::ENV_IDENTITY;
    variants!(spec::Egress { None, Internet, All });
    let _: [&str; 10] = spec::Egress::PRIVATE;
    let _: fn(&spec::Egress) -> bool = spec::Egress::is_all;
    let _: fn(spec::Egress, Subnet) -> bool = spec::Egress::covers;
    implements!(spec::Egress: Clone, Copy, Debug, Default, DeserializeOwned, Display, Eq, JsonSchema, Ord, PartialEq,
        PartialOrd, Send, Serialize, Sync);

    variants!(spec::FileSystem { Ext2, Ext3, Ext4, Xfs, Btrfs, Vfat });
    let _: fn(spec::FileSystem) -> &'static str = spec::FileSystem::name;
    let _: fn(spec::FileSystem) -> usize = spec::FileSystem::label_max;
    implements!(spec::FileSystem: Clone, Copy, Debug, DeserializeOwned, Eq, JsonSchema, PartialEq, Send, Serialize, Sync);

    let _: fn(&'a spec::HeaderName) -> &'a str = spec::HeaderName::as_str;
    implements!(spec::HeaderName: Clone, Debug, DeserializeOwned, Display, Eq, JsonSchema, Ord, PartialEq, PartialOrd, Send,
        Serialize, Sync, TryFrom<String>);

    let _: fn(&'a spec::HeaderValue) -> &'a str = spec::HeaderValue::as_str;
    implements!(spec::HeaderValue: Clone, Debug, DeserializeOwned, Display, Eq, JsonSchema, Ord, PartialEq, PartialOrd, Send,
        Serialize, Sync, TryFrom<String>);

    literal!(spec::Health { active_for_ms: u64, deadline_ms: u64, checks: Vec<spec::Check>, units: Vec<String>,
        restart_after_ms: Option<u64> });
    implements!(spec::Health: Clone, Debug, Default, DeserializeOwned, Eq, JsonSchema, PartialEq, Send, Serialize, Sync);

    readable!(spec::HttpRoute { paths: BTreeSet<spec::PathPrefix>, redirect_from: Vec<Domain>,
        response_headers: BTreeMap<spec::HeaderName, spec::HeaderValue>, speaks: spec::Speaks, auth: Option<spec::Auth> });
    let _: fn(&'a spec::HttpRoute, &'a spec::Route) -> _ = spec::HttpRoute::locations;
    implements!(spec::HttpRoute: Clone, Debug, Default, DeserializeOwned, Eq, JsonSchema, PartialEq, Send, Serialize, Sync);

    let _: fn(spec::HttpRoutes) -> BTreeMap<String, spec::HttpRoute> = |value| value;
    variants!(spec::Hypervisor { Qemu, CloudHypervisor, Firecracker, Crosvm, Kvmtool, Stratovirt, Alioth });
    let _: [spec::Hypervisor; 7] = spec::Hypervisor::ALL;
    let _: fn(spec::Hypervisor) -> &'static str = spec::Hypervisor::name;
    implements!(spec::Hypervisor: Clone, Copy, Debug, Default, DeserializeOwned, Eq, JsonSchema, Ord, PartialEq, PartialOrd,
        Send, Serialize, Sync);

    let _: &str = spec::IDENTITY_DISK;
    literal!(spec::Identity { host_name: Option<String>, machine_id: Option<String> });
    let _: fn(&spec::Identity, &VmId) -> String = spec::Identity::host_name_of;
    let _: fn(&spec::Identity, &VmId) -> String = spec::Identity::machine_id_of;
    implements!(spec::Identity: Clone, Debug, Default, DeserializeOwned, Eq, JsonSchema, PartialEq, Send, Serialize, Sync);

    literal!(spec::Interface { kind: spec::InterfaceKind, id: String, mac: String, bridge: Option<String>, multi_queue: bool,
        macvtap: Option<spec::Macvtap> });
    implements!(spec::Interface: Clone, Debug, DeserializeOwned, Eq, JsonSchema, PartialEq, Send, Serialize, Sync);

    variants!(spec::InterfaceKind { Tap, Macvtap, User });
    implements!(spec::InterfaceKind: Clone, Copy, Debug, DeserializeOwned, Eq, JsonSchema, PartialEq, Send, Serialize, Sync);

    literal!(spec::Keep { last: u32, hourly: u32, daily: u32, weekly: u32, monthly: u32, yearly: u32 });
    let _: fn(spec::Keep) -> _ = spec::Keep::rules;
    implements!(spec::Keep: Clone, Copy, Debug, Default, DeserializeOwned, Eq, JsonSchema, PartialEq, Send, Serialize, Sync);

    variants!(spec::KvmUse { Required, Preferred, Unused });
    implements!(spec::KvmUse: Clone, Copy, Debug, Default, DeserializeOwned, Eq, JsonSchema, PartialEq, Send, Serialize,
        Sync);

    let _: &str = spec::LABEL_BOOT;
    let _: &str = spec::LABEL_LAN;
    let _: &str = spec::LABEL_LANS;
    let _: &str = spec::LABEL_NODE;
    let _: &str = spec::LABEL_VM;
    let _: &str = spec::LAN_NAME_RULE;
    literal!(spec::Macvtap { link: String, mode: spec::MacvtapMode });
    implements!(spec::Macvtap: Clone, Debug, DeserializeOwned, Eq, JsonSchema, PartialEq, Send, Serialize, Sync);

    variants!(spec::MacvtapMode { Private, Vepa, Bridge, Passthru, Source });
    let _: fn(spec::MacvtapMode) -> &'static str = spec::MacvtapMode::name;
    implements!(spec::MacvtapMode: Clone, Copy, Debug, DeserializeOwned, Eq, JsonSchema, PartialEq, Send, Serialize, Sync);

    variants!(spec::MovePolicy { Auto, Live, Restart, Never });
    implements!(spec::MovePolicy: Clone, Copy, Debug, Default, DeserializeOwned, Eq, JsonSchema, PartialEq, Send, Serialize,
        Sync);

    literal!(spec::Network { mode: spec::NetworkMode, allow_from: BTreeSet<TenantName>, multi_queue: bool,
        egress: spec::Egress, allow_to: BTreeSet<Subnet> });
    implements!(spec::Network: Clone, Debug, Default, DeserializeOwned, Eq, JsonSchema, PartialEq, Send, Serialize, Sync);

    variants!(spec::NetworkMode { Cluster, Lan, None });
    implements!(spec::NetworkMode: Clone, Copy, Debug, Default, DeserializeOwned, Eq, JsonSchema, PartialEq, Send, Serialize,
        Sync);

    literal!(spec::NoAccount { what: &'static str, name: String });
    implements!(spec::NoAccount: Clone, Debug, Display, Eq, Error, PartialEq, Send, Sync);

    variants!(spec::OnFailure { RevertVm, RevertAll });
    let _: fn(&spec::OnFailure) -> bool = spec::OnFailure::is_default;
    implements!(spec::OnFailure: Clone, Copy, Debug, Default, DeserializeOwned, Eq, PartialEq, Send, Serialize, Sync);

    variants!(spec::OnPartition { Stop, Keep, Auto, Replace });
    implements!(spec::OnPartition: Clone, Copy, Debug, Default, DeserializeOwned, Eq, JsonSchema, PartialEq, Send, Serialize,
        Sync);

    let _: u32 = spec::OwnNumber::BLOCK;
    let _: u16 = spec::OwnNumber::COUNT;
    let _: &str = spec::OwnNumber::PREFIX;
    let _: &str = spec::OwnNumber::RECORDS;
    let _: fn(u16) -> spec::OwnNumber = spec::OwnNumber::after;
    let _: fn(spec::OwnNumber) -> spec::OwnNumber = spec::OwnNumber::next;
    let _: fn(u32) -> Option<spec::OwnNumber> = spec::OwnNumber::of_uid;
    let _: fn(&spec::Account) -> Option<spec::OwnNumber> = spec::OwnNumber::of;
    let _: fn(spec::OwnNumber) -> u32 = spec::OwnNumber::uid;
    let _: fn(spec::OwnNumber) -> spec::Account = spec::OwnNumber::account;
    implements!(spec::OwnNumber: Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd, Send, Sync);

    let _: fn(&'a spec::PathPrefix) -> &'a str = spec::PathPrefix::as_str;
    let _: fn(&'a spec::PathPrefix) -> &'a str = spec::PathPrefix::trimmed;
    implements!(spec::PathPrefix: Clone, Debug, DeserializeOwned, Display, Eq, JsonSchema, Ord, PartialEq, PartialOrd, Send,
        Serialize, Sync, TryFrom<String>);

    literal!(spec::Placement { on_partition: spec::OnPartition, constraints: Vec<spec::Constraint>,
        preferences: Vec<spec::Constraint>, affinity: BTreeMap<String, String>, anti_affinity: BTreeMap<String, String>,
        priority: i32, strategy: spec::Strategy, preempts: bool, move_policy: spec::MovePolicy });
    implements!(spec::Placement: Clone, Debug, Default, DeserializeOwned, Eq, JsonSchema, PartialEq, Send, Serialize, Sync);

    literal!(spec::Port { port: u16, publish: Option<u16>, protocol: spec::Protocol });
    implements!(spec::Port: Clone, Copy, Debug, DeserializeOwned, Eq, JsonSchema, PartialEq, Send, Serialize, Sync);

    variants!(spec::Promote { Auto, Manual });
    implements!(spec::Promote: Clone, Copy, Debug, Default, DeserializeOwned, Eq, JsonSchema, PartialEq, Send, Serialize,
        Sync);

    literal!(spec::Protection { backup: Option<spec::Backup>, rollback_data: bool });
    let _: fn(&spec::Protection) -> bool = spec::Protection::is_default;
    implements!(spec::Protection: Clone, Debug, Default, DeserializeOwned, Eq, PartialEq, Send, Serialize, Sync);

    variants!(spec::Protocol { Tcp, Udp });
    implements!(spec::Protocol: Clone, Copy, Debug, Default, DeserializeOwned, Display, Eq, Hash, JsonSchema, Ord, PartialEq,
        PartialOrd, Send, Serialize, Sync);

    let _: u32 = spec::REPLICAS_MAX;
    let _: fn(&'a spec::RequestTarget) -> &'a str = spec::RequestTarget::as_str;
    implements!(spec::RequestTarget: Clone, Debug, DeserializeOwned, Display, Eq, JsonSchema, Ord, PartialEq, PartialOrd,
        Send, Serialize, Sync, TryFrom<String>);

    literal!(spec::Resources { vcpus: u32, memory_mib: u64, overhead_mib: u64 });
    implements!(spec::Resources: Clone, Copy, Debug, DeserializeOwned, Eq, JsonSchema, PartialEq, Send, Serialize, Sync);

    literal!(spec::Restart { delay_ms: u64, burst: u32, within_ms: u64 });
    implements!(spec::Restart: Clone, Copy, Debug, Default, DeserializeOwned, Eq, JsonSchema, PartialEq, Send, Serialize,
        Sync);

    literal!(spec::Rollout { replicas: Option<u32>, max_parallel: u32, canary: u32, promote: spec::Promote,
        min_healthy_ms: Option<u64>, after: Vec<VmId>, strategy: spec::UpdateStrategy, protection: spec::Protection,
        routes: spec::Routes });
    let _: fn(&serde_json::Value) -> Result<(spec::Spec, spec::Rollout), spec::SpecError> = spec::Rollout::parse_with_spec;
    let _: fn(&spec::Rollout, &spec::Spec) -> Result<serde_json::Value, serde_json::Error> =
        spec::Rollout::to_json_with_spec;
    let _: fn(&spec::Rollout, &spec::Spec) -> Result<(), spec::SpecError> = spec::Rollout::validate;
    let _: fn(&spec::Rollout) -> u64 = spec::Rollout::min_healthy;
    let _: fn(&spec::Rollout) -> bool = spec::Rollout::is_default;
    implements!(spec::Rollout: Clone, Debug, Default, DeserializeOwned, Eq, PartialEq, Send, Serialize, Sync);

    literal!(spec::Route { domains: Vec<Domain>, allow_clients: BTreeSet<Subnet>, prefer_local: bool });
    let _: fn(&'a spec::Route) -> Option<&'a Domain> = spec::Route::host_name;
    implements!(spec::Route: Clone, Debug, Default, DeserializeOwned, Eq, JsonSchema, PartialEq, Send, Serialize, Sync);

    let _: fn(spec::Routes) -> BTreeMap<String, spec::Route> = |value| value;
    let _: u32 = spec::SPEC_SCHEMA;
    let _: usize = spec::SUBNETS_MAX;
    literal!(spec::Schedule { cron: String, time_zone: String });
    let _: fn() -> spec::Schedule = spec::Schedule::nightly;
    let _: fn(&spec::Schedule, &str) -> Result<(), spec::SpecError> = spec::Schedule::check;
    implements!(spec::Schedule: Clone, Debug, DeserializeOwned, Eq, JsonSchema, PartialEq, Send, Serialize, Sync);

    literal!(spec::Share { tag: String, source: String, protocol: spec::ShareProtocol, read_only: bool,
        socket: Option<String> });
    let _: fn(&spec::Share) -> bool = spec::Share::is_store;
    implements!(spec::Share: Clone, Debug, DeserializeOwned, Eq, JsonSchema, PartialEq, Send, Serialize, Sync);

    variants!(spec::ShareProtocol { Virtiofs, NineP });
    implements!(spec::ShareProtocol: Clone, Copy, Debug, DeserializeOwned, Eq, JsonSchema, Ord, PartialEq, PartialOrd, Send,
        Serialize, Sync);

    variants!(spec::Speaks { Http, H2c, Https });
    let _: fn(spec::Speaks) -> &'static str = spec::Speaks::as_str;
    implements!(spec::Speaks: Clone, Copy, Debug, Default, DeserializeOwned, Eq, JsonSchema, PartialEq, Send, Serialize,
        Sync);

    literal!(spec::Spec { schema: u32, tenant: TenantName, kind: spec::VmKind, resources: spec::Resources,
        hypervisor: spec::Hypervisor, kvm: spec::KvmUse, notify: bool, can_shutdown: bool, live_migration: bool,
        stop_timeout_ms: u64, health: spec::Health, restart: spec::Restart, placement: spec::Placement, update: spec::Update,
        account: Option<spec::Account>, interfaces: Vec<spec::Interface>, volumes: Vec<spec::Volume>,
        shares: Vec<spec::Share>, vsock_cid: Option<u32>, devices: Vec<String>, credentials: BTreeMap<String, String>,
        labels: BTreeMap<String, String>, agent: Option<spec::Agent>, identity: Option<spec::Identity>,
        network: Option<spec::Network>, ports: BTreeMap<String, spec::Port>, secrets: Vec<String>, host_key: bool,
        schedule: Option<spec::Schedule>, timeout_ms: Option<u64>, arguments: Option<Vec<String>>, isolated: bool });
    let _: fn(&spec::Spec) -> bool = spec::Spec::has_agent_keys;
    let _: fn(&spec::Spec) -> BTreeSet<spec::Claim> = spec::Spec::claims;
    let _: fn(&'a spec::Spec) -> _ = spec::Spec::writable_shares;
    let _: fn(&spec::Spec) -> bool = spec::Spec::has_macvtap;
    let _: fn(&'a spec::Spec) -> _ = spec::Spec::lans;
    let _: fn(&spec::Spec) -> bool = spec::Spec::has_ipv6;
    let _: fn(&mut spec::Spec) = spec::Spec::clear_labels;
    let _: fn(&spec::Spec) -> Option<spec::NetworkMode> = spec::Spec::network_mode;
    let _: fn(&spec::Spec) -> bool = spec::Spec::uses_cluster_network;
    let _: fn(&'a spec::Spec) -> _ = spec::Spec::host_interfaces;
    let _: fn(&spec::Spec) -> bool = spec::Spec::is_on_lan;
    let _: fn(&spec::Spec) -> spec::Egress = spec::Spec::egress;
    let _: fn(&spec::Spec) -> bool = spec::Spec::has_network_keys;
    let _: fn(&spec::Spec) -> bool = spec::Spec::needs_address;
    let _: fn(&serde_json::Value) -> Result<spec::Spec, spec::SpecError> = spec::Spec::from_json;
    let _: fn(&spec::Spec) -> Result<(), spec::SpecError> = spec::Spec::validate;
    let _: fn(&'a spec::Spec, &'a spec::Share) -> Option<&'a spec::Volume> = spec::Spec::volume_of;
    let _: fn(&'a spec::Spec) -> _ = spec::Spec::places;
    let _: fn(&spec::Spec) -> bool = spec::Spec::copies_while_running;
    let _: fn(&spec::Spec) -> Option<&'static str> = spec::Spec::surge_obstacle;
    let _: fn(&spec::Spec) -> bool = spec::Spec::has_secret_keys;
    let _: fn(&'a spec::Spec) -> _ = spec::Spec::cluster_credentials;
    let _: fn(&spec::Spec) -> bool = spec::Spec::switches;
    let _: fn(u32, u64) -> spec::Spec = spec::Spec::minimal;
    let _: fn(&spec::Spec) -> Result<String, serde_json::Error> = spec::Spec::to_canonical_json;
    let _: fn(&spec::Spec) -> bool = spec::Spec::keeps_in_partition;
    let _: fn(&'a spec::Spec, spec::VolumeKind) -> _ = spec::Spec::volumes_of;
    let _: fn(&spec::Spec) -> Result<Sha256Hash, serde_json::Error> = spec::Spec::digest;
    implements!(spec::Spec: Clone, Debug, DeserializeOwned, Eq, JsonSchema, PartialEq, Send, Serialize, Sync);

    literal!(spec::SpecError { key: String, problem: spec::SpecProblem });
    implements!(spec::SpecError: Clone, Debug, Display, Eq, Error, PartialEq, Send, Sync);

    variants!(spec::SpecProblem { Schema { found: String }, Shape { 0: String }, Range { value: u64, low: u64, high: u64 },
        Rule { value: String, rule: &'static str }, Duplicate { value: String } });
    implements!(spec::SpecProblem: Clone, Debug, Display, Eq, Error, PartialEq, Send, Sync);

    variants!(spec::Strategy { Spread, Binpack });
    implements!(spec::Strategy: Clone, Copy, Debug, Default, DeserializeOwned, Eq, JsonSchema, Ord, PartialEq, PartialOrd,
        Send, Serialize, Sync);

    variants!(spec::Unit { Milliseconds, Seconds, Mebibytes, Bytes });
    let _: fn(spec::Unit, &str) -> Option<u64> = spec::Unit::parse;
    implements!(spec::Unit: Clone, Copy, Debug, Eq, PartialEq, Send, Sync);

    literal!(spec::Update { rollback: bool });
    implements!(spec::Update: Clone, Copy, Debug, Default, DeserializeOwned, Eq, JsonSchema, PartialEq, Send, Serialize,
        Sync);

    variants!(spec::UpdateStrategy { Restart, Surge });
    let _: fn(&spec::UpdateStrategy) -> bool = spec::UpdateStrategy::is_default;
    implements!(spec::UpdateStrategy: Clone, Copy, Debug, Default, DeserializeOwned, Eq, JsonSchema, PartialEq, Send,
        Serialize, Sync);

    variants!(spec::VmKind { Service, Task });
    implements!(spec::VmKind: Clone, Copy, Debug, Default, DeserializeOwned, Eq, JsonSchema, PartialEq, Send, Serialize,
        Sync);

    literal!(spec::Volume { name: String, image: String, size_mib: u64, kind: spec::VolumeKind,
        fs_type: Option<spec::FileSystem>, label: Option<String> });
    let _: fn(&spec::Volume) -> Option<VolumeName> = spec::Volume::volume_name;
    implements!(spec::Volume: Clone, Debug, DeserializeOwned, Eq, JsonSchema, PartialEq, Send, Serialize, Sync);

    variants!(spec::VolumeKind { Local, Ephemeral, Shared, Rbd });
    implements!(spec::VolumeKind: Clone, Copy, Debug, Default, DeserializeOwned, Eq, JsonSchema, PartialEq, Send, Serialize,
        Sync);

    let _: fn(&str) -> Option<Vec<u8>> = spec::arguments_credential;
    let _: fn(&[String]) -> Option<&'static str> = spec::arguments_problem;
    let _: fn(&[String]) -> String = spec::encode_arguments;
    let _: fn(&str) -> bool = spec::is_directory;
    let _: fn(&str) -> bool = spec::is_in_place;
    let _: fn(&str) -> bool = spec::is_lan_name;
    let _: fn(&str) -> bool = spec::is_own_image;
    let _: fn(&str) -> bool = spec::is_pci_address;
    let _: fn(&str) -> bool = spec::is_plain_directory;
    let _: fn() -> serde_json::Value = spec::json_schema;
    let _: fn(&str, &str) -> bool = spec::paths_overlap;
    let _: fn(&[(String, String)]) -> String = spec::failed_units::describe;
    let _: fn(&str) -> bool = spec::failed_units::is_unit_name;
    let _: fn(&str) -> Vec<String> = spec::failed_units::named_in;
}
