//! Carries the original caller of a forwarded gRPC call in its metadata. A node uses this to name the local user that
//! it acts for.

use blixard_core::model::Principal;
use blixard_model::NodeId;
use tonic::metadata::{Ascii, MetadataMap, MetadataValue};

/// The gRPC metadata key that identifies the original caller of a forwarded request.
pub const PRINCIPAL: &str = "blixard-principal";

/// Returns the gRPC metadata value `node/uid` or `user:NAME` that identifies a user as the caller. Other kinds of
/// callers are not forwarded and yield `None`.
pub fn principal_value(principal: Principal) -> Option<MetadataValue<Ascii>> {
    match principal {
        Principal::User { node, uid } => format!("{node}/{uid}").parse().ok(),
        Principal::Named { user } => format!("user:{user}").parse().ok(),
        Principal::Node { .. } | Principal::TokenHolder => None,
    }
}

/// Returns the user that a forwarded gRPC call claims to act for, or `None` if its metadata names none.
/// Fails if the value is not of the form `node/uid` or `user:NAME`.
pub fn claimed_principal(metadata: &MetadataMap) -> Result<Option<Principal>, tonic::Status> {
    let Some(value) = metadata.get(PRINCIPAL) else { return Ok(None) };
    let text = value.to_str().ok().and_then(|text| {
        if let Some(user) = text.strip_prefix("user:") {
            return Some(Principal::Named { user: user.parse().ok()? });
        }
        let (node, uid) = text.split_once('/')?;
        Some(Principal::User { node: NodeId(node.parse().ok()?), uid: uid.parse().ok()? })
    });
    text.map(Some).ok_or_else(|| {
        tonic::Status::invalid_argument(format!("{PRINCIPAL}: expected `node/uid` or `user:NAME`"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_user_principals_round_trip_through_metadata() {
        let mut metadata = MetadataMap::new();
        assert_eq!(claimed_principal(&metadata).unwrap(), None);
        let user = Principal::User { node: NodeId(12), uid: 1000 };
        metadata.insert(PRINCIPAL, principal_value(user).unwrap());
        assert_eq!(claimed_principal(&metadata).unwrap(), Some(user));
        let named = Principal::Named { user: "ci".parse().unwrap() };
        metadata.insert(PRINCIPAL, principal_value(named).unwrap());
        assert_eq!(claimed_principal(&metadata).unwrap(), Some(named));
        for other in ["", "user:", "user:A", "12", "12/", "/1000", "a/1", "1/-1", "1/1/1"] {
            metadata.insert(PRINCIPAL, other.parse().unwrap());
            assert!(claimed_principal(&metadata).is_err(), "{other}");
        }
        assert!(principal_value(Principal::TokenHolder).is_none());
    }
}
