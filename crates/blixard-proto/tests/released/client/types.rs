//! The items of `blixard_types` outside `spec` in release 0.3.0. **Never edit this file.**

use std::collections::BTreeSet;
use std::error::Error;
use std::fmt::Debug;
use std::fmt::Display;
use std::hash::Hash;
use std::net::Ipv4Addr;
use std::num::ParseIntError;
use std::path::Path;
use std::path::PathBuf;
use std::str::FromStr;

use blixard_types::*;
use schemars::JsonSchema;
use serde::Serialize;
use serde::de::DeserializeOwned;

#[rustfmt::skip]
fn released<'a>() {
    implements!(AddressError: Clone, Debug, Display, Eq, Error, PartialEq, Send, Sync);

    let _: fn(u64) -> CertificateSerial = CertificateSerial;
    let _: fn(CertificateSerial) -> CertificateSerial = CertificateSerial::next;
    implements!(CertificateSerial: Clone, Copy, Debug, Default, DeserializeOwned, Display, Eq, Hash, Ord, PartialEq,
        PartialOrd, Send, Serialize, Sync);

    literal!(ClosureRef { root: StorePath, nar_hash: Sha256Hash, closure_digest: Sha256Hash, path_count: u64, nar_size: u64
        });
    implements!(ClosureRef: Clone, Debug, DeserializeOwned, Eq, Ord, PartialEq, PartialOrd, Send, Serialize, Sync);

    let _: fn([u8; 16]) -> ClusterId = ClusterId;
    implements!(ClusterId: Clone, Copy, Debug, DeserializeOwned, Display, Eq, FromStr, Hash, Ord, PartialEq, PartialOrd,
        Send, Serialize, Sync);

    let _: &str = DEFAULT_TENANT;
    let _: fn([u8; 16]) -> DaemonId = DaemonId;
    implements!(DaemonId: Clone, Copy, Debug, DeserializeOwned, Display, Eq, FromStr, Hash, Ord, PartialEq, PartialOrd, Send,
        Serialize, Sync);

    let _: fn([u8; 16]) -> DeploymentId = DeploymentId;
    implements!(DeploymentId: Clone, Copy, Debug, DeserializeOwned, Display, Eq, FromStr, Hash, Ord, PartialEq, PartialOrd,
        Send, Serialize, Sync);

    let _: fn(&'a Domain) -> &'a str = Domain::as_str;
    let _: fn(&Domain) -> bool = Domain::is_wildcard;
    let _: fn(&Domain) -> Domain = Domain::wildcard;
    let _: fn(&Domain, &Domain) -> bool = Domain::contains;
    implements!(String: From<Domain>);
    implements!(Domain: Clone, Debug, DeserializeOwned, Display, Eq, FromStr, Hash, JsonSchema, Ord, PartialEq, PartialOrd,
        Send, Serialize, Sync, TryFrom<String>);

    implements!(DomainError: Clone, Debug, Display, Eq, Error, PartialEq, Send, Sync);

    let _: fn(u64) -> Epoch = Epoch;
    let _: fn(Epoch) -> Epoch = Epoch::next;
    implements!(Epoch: Clone, Copy, Debug, Default, DeserializeOwned, Display, Eq, Hash, Ord, PartialEq, PartialOrd, Send,
        Serialize, Sync);

    let _: fn(u64) -> GenerationNumber = GenerationNumber;
    let _: fn(GenerationNumber) -> GenerationNumber = GenerationNumber::next;
    implements!(GenerationNumber: Clone, Copy, Debug, Default, DeserializeOwned, Display, Eq, Hash, Ord, PartialEq,
        PartialOrd, Send, Serialize, Sync);

    let _: fn(&'a GitopsName) -> &'a str = GitopsName::as_str;
    implements!(GitopsName: Clone, Debug, DeserializeOwned, Display, Eq, FromStr, Hash, JsonSchema, Ord, PartialEq,
        PartialOrd, Send, Serialize, Sync);

    let _: &str = HOST_KEY_CREDENTIAL;
    implements!(HashError: Clone, Debug, Display, Eq, Error, PartialEq, Send, Sync);

    implements!(IdError: Clone, Debug, Display, Eq, Error, PartialEq, Send, Sync);

    let _: fn(u64) -> Incarnation = Incarnation;
    let _: fn(Incarnation) -> Incarnation = Incarnation::next;
    implements!(Incarnation: Clone, Copy, Debug, Default, DeserializeOwned, Display, Eq, Hash, Ord, PartialEq, PartialOrd,
        Send, Serialize, Sync);

    literal!(LogPosition { term: u64, index: u64 });
    let _: fn(LogPosition) -> Revision = LogPosition::revision;
    implements!(LogPosition: Clone, Copy, Debug, Default, DeserializeOwned, Display, Eq, Hash, Ord, PartialEq, PartialOrd,
        Send, Serialize, Sync);

    let _: fn(StorePath, Vec<PathRecord>) -> Result<Manifest, ManifestError> = Manifest::new;
    let _: fn(&'a Manifest) -> &'a [PathRecord] = Manifest::records;
    let _: fn(&Manifest) -> Sha256Hash = Manifest::digest;
    let _: fn(&Manifest) -> Result<ClosureRef, ManifestError> = Manifest::closure_ref;
    implements!(Manifest: Clone, Debug, Eq, PartialEq, Send, Sync);

    variants!(ManifestError { Duplicate { path: StorePath }, Dangling { path: StorePath, missing: StorePath }, NoRoot {
        root: StorePath }, Unreachable { path: StorePath }, SizeOverflow });
    implements!(ManifestError: Clone, Debug, Display, Eq, Error, PartialEq, Send, Sync);

    let _: usize = NAME_MAX;
    let _: &str = NAME_RULE;
    variants!(NameError { Empty { what: &'static str }, TooLong { what: &'static str, length: usize }, Character {
        what: &'static str, text: String }, UnitTooLong { tenant: String, name: String }, Shape { text: String }, VolumeShape
        { text: String } });
    implements!(SecretIdError: From<NameError>);
    implements!(NameError: Clone, Debug, Display, Eq, Error, PartialEq, Send, Sync);

    let _: fn(&'a NodeAddress) -> &'a str = NodeAddress::as_str;
    let _: fn(&'a NodeAddress) -> &'a str = NodeAddress::host;
    let _: fn(&NodeAddress) -> u16 = NodeAddress::port;
    let _: fn(&NodeAddress) -> bool = NodeAddress::is_unspecified;
    implements!(NodeAddress: Clone, Debug, DeserializeOwned, Display, Eq, FromStr, Hash, Ord, PartialEq, PartialOrd, Send,
        Serialize, Sync);

    let _: fn(u64) -> NodeId = NodeId;
    let _: fn(NodeId) -> NodeId = NodeId::next;
    implements!(NodeId: Clone, Copy, Debug, Default, DeserializeOwned, Display, Eq, Hash, Ord, PartialEq, PartialOrd, Send,
        Serialize, Sync);

    let _: fn(&'a NodeName) -> &'a str = NodeName::as_str;
    let _: fn(&NodeName) -> bool = NodeName::is_number;
    implements!(NodeName: Clone, Debug, DeserializeOwned, Display, Eq, FromStr, Hash, JsonSchema, Ord, PartialEq, PartialOrd,
        Send, Serialize, Sync);

    let _: fn(u64) -> OperationId = OperationId;
    let _: fn(OperationId) -> OperationId = OperationId::next;
    implements!(OperationId: Clone, Copy, Debug, Default, DeserializeOwned, Display, Eq, Hash, Ord, PartialEq, PartialOrd,
        Send, Serialize, Sync);

    literal!(PathRecord { path: StorePath, nar_hash: Sha256Hash, nar_size: u64, references: BTreeSet<StorePath> });
    implements!(PathRecord: Clone, Debug, DeserializeOwned, Eq, PartialEq, Send, Serialize, Sync);

    let _: fn(&'a ReceiverName) -> &'a str = ReceiverName::as_str;
    implements!(ReceiverName: Clone, Debug, DeserializeOwned, Display, Eq, FromStr, Hash, JsonSchema, Ord, PartialEq,
        PartialOrd, Send, Serialize, Sync);

    let _: fn(&'a RepositoryName) -> &'a str = RepositoryName::as_str;
    implements!(RepositoryName: Clone, Debug, DeserializeOwned, Display, Eq, FromStr, Hash, JsonSchema, Ord, PartialEq,
        PartialOrd, Send, Serialize, Sync);

    let _: fn([u8; 16]) -> RequestId = RequestId;
    implements!(RequestId: Clone, Copy, Debug, DeserializeOwned, Display, Eq, FromStr, Hash, Ord, PartialEq, PartialOrd,
        Send, Serialize, Sync);

    let _: fn(u64) -> Revision = Revision;
    let _: fn(Revision) -> Revision = Revision::next;
    implements!(Revision: Clone, Copy, Debug, Default, DeserializeOwned, Display, Eq, Hash, Ord, PartialEq, PartialOrd, Send,
        Serialize, Sync);

    let _: usize = SECRETS_PER_VM_MAX;
    let _: usize = SECRET_MAX_BYTES;
    let _: &str = STORE_DIR;
    let _: fn(TenantName, &str) -> Result<SecretId, SecretIdError> = SecretId::new;
    let _: fn(&'a SecretId) -> &'a TenantName = SecretId::tenant;
    let _: fn(&'a SecretId) -> &'a str = SecretId::name;
    implements!(SecretId: Clone, Debug, DeserializeOwned, Display, Eq, FromStr, Hash, Ord, PartialEq, PartialOrd, Send,
        Serialize, Sync);

    variants!(SecretIdError { Tenant { 0: NameError }, Name });
    implements!(SecretIdError: Clone, Debug, Display, Eq, Error, From<NameError>, PartialEq, Send, Sync);

    let _: fn([u8; 32]) -> Sha256Hash = Sha256Hash;
    let _: fn(&[u8]) -> Sha256Hash = Sha256Hash::of;
    implements!(Sha256Hash: Clone, Copy, Debug, DeserializeOwned, Display, Eq, FromStr, Hash, Ord, PartialEq, PartialOrd,
        Send, Serialize, Sync);

    let _: fn(&'a SnapshotName) -> &'a str = SnapshotName::as_str;
    implements!(SnapshotName: Clone, Debug, DeserializeOwned, Display, Eq, FromStr, Hash, JsonSchema, Ord, PartialEq,
        PartialOrd, Send, Serialize, Sync);

    let _: fn(Sha256Hash) -> Result<StorePath, StorePathError> = StorePath::of_source;
    let _: fn(&'a StorePath) -> &'a str = StorePath::as_str;
    let _: fn(&'a StorePath) -> &'a Path = StorePath::as_path;
    let _: fn(&'a StorePath) -> &'a str = StorePath::basename;
    let _: fn(&StorePath) -> bool = StorePath::is_derivation;
    implements!(StorePath: Clone, Debug, DeserializeOwned, Display, Eq, FromStr, Hash, Ord, PartialEq, PartialOrd, Send,
        Serialize, Sync);

    implements!(StorePathError: Debug, Display, Eq, Error, PartialEq, Send, Sync);

    let _: fn(Subnet, Subnet) -> bool = Subnet::contains;
    let _: fn(Subnet) -> bool = Subnet::is_ipv4;
    implements!(String: From<Subnet>);
    implements!(Subnet: Clone, Copy, Debug, DeserializeOwned, Display, Eq, FromStr, Hash, JsonSchema, Ord, PartialEq,
        PartialOrd, Send, Serialize, Sync, TryFrom<String>);

    implements!(SubnetError: Clone, Debug, Display, Eq, Error, PartialEq, Send, Sync);

    let _: fn(&'a TenantName) -> &'a str = TenantName::as_str;
    implements!(TenantName: Clone, Debug, Default, DeserializeOwned, Display, Eq, FromStr, Hash, JsonSchema, Ord, PartialEq,
        PartialOrd, Send, Serialize, Sync);

    let _: fn([u8; 16]) -> UploadId = UploadId;
    implements!(UploadId: Clone, Copy, Debug, DeserializeOwned, Display, Eq, FromStr, Hash, Ord, PartialEq, PartialOrd, Send,
        Serialize, Sync);

    let _: fn(TenantName, VmName) -> Result<VmId, NameError> = VmId::new;
    let _: fn(&'a VmId) -> &'a TenantName = VmId::tenant;
    let _: fn(&'a VmId) -> &'a VmName = VmId::name;
    let _: fn(&VmId, u32) -> Result<VmId, NameError> = VmId::replica;
    implements!(VmId: Clone, Debug, DeserializeOwned, Display, Eq, FromStr, Hash, Ord, PartialEq, PartialOrd, Send,
        Serialize, Sync);

    let _: fn(&'a VmName) -> &'a str = VmName::as_str;
    let _: fn(&str) -> Result<VmName, NameError> = VmName::of_configuration;
    implements!(VmName: Clone, Debug, DeserializeOwned, Display, Eq, FromStr, Hash, JsonSchema, Ord, PartialEq, PartialOrd,
        Send, Serialize, Sync);

    literal!(VolumeId { vm: VmId, name: VolumeName });
    implements!(VolumeId: Clone, Debug, DeserializeOwned, Display, Eq, FromStr, Hash, Ord, PartialEq, PartialOrd, Send,
        Serialize, Sync);

    let _: fn(&'a VolumeName) -> &'a str = VolumeName::as_str;
    implements!(VolumeName: Clone, Debug, DeserializeOwned, Display, Eq, FromStr, Hash, JsonSchema, Ord, PartialEq,
        PartialOrd, Send, Serialize, Sync);

    let _: fn(&(dyn Error + 'static)) -> String = chain;
    let _: fn(&'a str) -> &'a str = derivation_name;
    let _: fn(&str) -> String = nix_string;
    let _: &str = lease_watchdog::ENV_LEASE;
    let _: &str = lease_watchdog::ENV_RESERVED;
    let _: &str = lease_watchdog::ENV_SWITCH_RECORD;
    let _: &str = lease_watchdog::EPOCHS_DIR;
    let _: &str = lease_watchdog::EPOCHS_LEASED;
    let _: u8 = lease_watchdog::EXIT_STOPPED;
    let _: &str = lease_watchdog::FENCED_CGROUP;
    let _: fn(String) -> lease_watchdog::LeaseName = lease_watchdog::LeaseName;
    implements!(lease_watchdog::LeaseName: Clone, Debug, Display, Eq, Ord, PartialEq, PartialOrd, Send, Sync);

    let _: lease_watchdog::NoOrder = lease_watchdog::NoOrder;
    implements!(lease_watchdog::NoOrder: Clone, Debug, Display, Eq, Error, PartialEq, Send, Sync);

    let _: lease_watchdog::NoStartUnder = lease_watchdog::NoStartUnder;
    implements!(lease_watchdog::NoStartUnder: Clone, Debug, Display, Eq, Error, PartialEq, Send, Sync);

    literal!(lease_watchdog::Order { until: lease_watchdog::Until, daemon: Option<u64> });
    let _: fn(lease_watchdog::Order, lease_watchdog::Order) -> lease_watchdog::Order = lease_watchdog::Order::and_then;
    implements!(lease_watchdog::Order: Clone, Copy, Debug, Display, Eq, FromStr, PartialEq, Send, Sync);

    variants!(lease_watchdog::StartUnder { Lease { 0: lease_watchdog::LeaseName }, Kept, Alone });
    implements!(lease_watchdog::StartUnder: Clone, Debug, Display, Eq, FromStr, PartialEq, Send, Sync);

    variants!(lease_watchdog::Until { At { 0: u64 }, Endless });
    let _: fn(lease_watchdog::Until, lease_watchdog::Until) -> lease_watchdog::Until = lease_watchdog::Until::and_then;
    let _: fn(lease_watchdog::Until, u64) -> bool = lease_watchdog::Until::holds_at;
    implements!(lease_watchdog::Until: Clone, Copy, Debug, Display, Eq, FromStr, PartialEq, Send, Sync);

    let _: &str = lease_watchdog::WATCHDOG_DAEMON;
    let _: &str = lease_watchdog::WATCHDOG_SOCKET;
    let _: &str = lease_watchdog::WATCHDOG_STATUS;
    literal!(lease_watchdog::WatchdogStatus { lease: String, until: lease_watchdog::Until });
    implements!(lease_watchdog::WatchdogStatus: Clone, Debug, Display, Eq, FromStr, PartialEq, Send, Sync);

    let _: fn(&str) -> Result<Epoch, ParseIntError> = lease_watchdog::epoch_over;
    let _: fn(&Path) -> PathBuf = lease_watchdog::stop_mark;
    let _: network::AddressRange = network::AddressRange::DEFAULT;
    let _: fn(network::AddressRange) -> ipnet::Ipv4Net = network::AddressRange::net;
    let _: fn(network::AddressRange) -> Ipv4Addr = network::AddressRange::gateway;
    let _: fn(network::AddressRange, Ipv4Addr) -> bool = network::AddressRange::contains;
    let _: fn(network::AddressRange, ipnet::Ipv4Net) -> bool = network::AddressRange::overlaps;
    let _: fn(network::AddressRange) -> u32 = network::AddressRange::capacity;
    implements!(String: From<network::AddressRange>);
    implements!(network::AddressRange: Clone, Copy, Debug, DeserializeOwned, Display, Eq, FromStr, Hash, Ord, PartialEq,
        PartialOrd, Send, Serialize, Sync, TryFrom<String>);

    implements!(network::AddressRangeError: Clone, Debug, Display, Eq, Error, PartialEq, Send, Sync);

    let _: u16 = network::DNS_PORT;
    let _: u32 = network::GUEST_MTU;
    let _: &str = network::GUEST_TAP;
    let _: u16 = network::TUNNEL_PORT;
    let _: fn(String, &str) -> String = text::count;
    let _: fn(&str) -> String = text::one_line;
    let _: &str = unit::DRAIN_UNIT;
    let _: fn(&VmId) -> unit::FilesUnitName = unit::FilesUnitName::of;
    let _: fn(&unit::RunUnitName) -> Option<unit::FilesUnitName> = unit::FilesUnitName::beside;
    let _: fn(&'a unit::FilesUnitName) -> &'a str = unit::FilesUnitName::as_str;
    implements!(unit::FilesUnitName: Clone, Debug, Display, Eq, Hash, Ord, PartialEq, PartialOrd, Send, Sync);

    let _: &str = unit::GOING_DOWN;
    let _: &str = unit::LEASE_UNIT;
    let _: fn(&VmId) -> unit::RunUnitName = unit::RunUnitName::of;
    let _: fn(&str) -> Option<VmId> = unit::RunUnitName::vm;
    let _: fn(&'a unit::RunUnitName) -> &'a str = unit::RunUnitName::as_str;
    let _: fn(&unit::RunUnitName) -> String = unit::RunUnitName::net_unit;
    let _: fn(&unit::RunUnitName) -> String = unit::RunUnitName::rbd_unit;
    let _: fn(&unit::RunUnitName) -> Vec<String> = unit::RunUnitName::control_groups;
    implements!(unit::RunUnitName: Clone, Debug, Display, Eq, Hash, Ord, PartialEq, PartialOrd, Send, Sync);

    let _: fn(&VmId) -> unit::StopUnitName = unit::StopUnitName::of;
    let _: fn(&'a unit::StopUnitName) -> &'a str = unit::StopUnitName::as_str;
    implements!(unit::StopUnitName: Clone, Debug, Display, Eq, Hash, Ord, PartialEq, PartialOrd, Send, Sync);

    let _: usize = unit::UNIT_NAME_MAX;
    let _: &str = unit::VM_UNIT_PREFIX;
    let _: fn(&TenantName) -> String = unit::tenant_keep_slice;
    let _: fn(&TenantName) -> String = unit::tenant_slice;
    use blixard_types::{Spec as _, SpecError as _, holder::HOLDER_SOCKET as _, holder::HOLDER_STATUS as _,
        holder::HolderStatus as _, holder::WATCHDOG_SOCKET as _, holder::WATCHDOG_STATUS as _, holder::WATCHDOG_DAEMON as _,
        holder::FENCED_CGROUP as _, holder::ENV_LEASE as _, holder::ENV_SWITCH_RECORD as _, holder::ENV_RESERVED as _,
        holder::EPOCHS_DIR as _, holder::EPOCHS_LEASED as _, holder::EXIT_STOPPED as _, holder::stop_mark as _,
        holder::epoch_over as _, holder::StartUnder as _, holder::NoStartUnder as _, holder::LeaseName as _,
        holder::Until as _, holder::NoOrder as _, holder::Order as _, holder::WatchdogStatus as _};
}
