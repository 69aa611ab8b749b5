//! The statement that a builder signs, and its verification.
//!
//! A closure's digest protects against peers that serve wrong data, but not against a forged proposal. So a closure is
//! accepted only with a builder's signature. Signatures are Ed25519 (RFC 8032) and are verified strictly, so that all
//! replicas agree on each one. Nothing is signed here.

use blixard_model::{DeploymentId, NodeId};
use data_encoding::BASE64;
use ed25519_dalek::{Signature, VerifyingKey};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::model::command::VmDefinition;

/// Domain separation prefix, so that no other signature can pass for a builder's signature of a deployment.
const DOMAIN: &[u8] = b"blixard-deployment-v1\0";

/// The public key with which a node signs its builds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct NodeKey(pub [u8; 32]);

/// A builder's signature of a deployment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BuilderSignature {
    /// The node that built and signed the deployment.
    pub node: NodeId,
    /// The builder's Ed25519 signature of the deployment's [`statement`].
    #[serde(serialize_with = "to_base64", deserialize_with = "from_base64")]
    pub signature: [u8; 64],
}

fn to_base64<S: Serializer>(signature: &[u8; 64], out: S) -> Result<S::Ok, S::Error> {
    out.serialize_str(&BASE64.encode(signature))
}

fn from_base64<'de, D: Deserializer<'de>>(from: D) -> Result<[u8; 64], D::Error> {
    let bytes = BASE64.decode(String::deserialize(from)?.as_bytes()).map_err(D::Error::custom)?;
    bytes.try_into().map_err(|_| D::Error::custom("expected 64 bytes"))
}

/// The bytes that a builder signs: the deployment ID, and each VM's name, closure reference and derivation. Strings are
/// length-prefixed, and numbers are little-endian u64.
pub fn statement(deployment: DeploymentId, vms: &[VmDefinition]) -> Vec<u8> {
    let mut out = DOMAIN.to_vec();
    out.extend(deployment.0);
    put_number(&mut out, vms.len() as u64);
    for vm in vms {
        put_text(&mut out, &vm.vm.to_string());
        put_text(&mut out, vm.closure.root.as_str());
        out.extend(vm.closure.nar_hash.0);
        out.extend(vm.closure.closure_digest.0);
        put_number(&mut out, vm.closure.path_count);
        put_number(&mut out, vm.closure.nar_size);
        put_text(&mut out, vm.drv.as_str());
    }
    out
}

fn put_number(out: &mut Vec<u8>, number: u64) {
    out.extend(number.to_le_bytes());
}

fn put_text(out: &mut Vec<u8>, text: &str) {
    put_number(out, text.len() as u64);
    out.extend(text.as_bytes());
}

/// Whether `key` signed `statement`.
pub fn verify(key: NodeKey, statement: &[u8], signature: &BuilderSignature) -> bool {
    let signature = Signature::from_bytes(&signature.signature);
    VerifyingKey::from_bytes(&key.0).is_ok_and(|key| key.verify_strict(statement, &signature).is_ok())
}
