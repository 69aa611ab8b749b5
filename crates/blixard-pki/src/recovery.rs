//! The notice with which a recovered server tells the servers that it has replaced.
//!
//! A recovery rotates the CA, so the two sides soon have no certificate in common. The notice therefore authenticates
//! itself, with the CA key that every server had before the recovery. It has no secret, and stays true if it is replayed.

use blixard_model::{Incarnation, NodeName};
use data_encoding::HEXLOWER;
use ring::hmac;

use crate::authority::Authority;

/// States that the cluster has continued on `survivor` alone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecoveryNotice {
    /// The incarnation that the recovery began.
    pub incarnation: Incarnation,
    pub survivor: NodeName,
    pub proof: Vec<u8>,
}

fn key(authority: &Authority) -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA256, authority.key_pem().as_bytes())
}

fn statement(incarnation: Incarnation, survivor: &NodeName) -> String {
    format!("blixard recovery {} {survivor}", incarnation.0)
}

impl RecoveryNotice {
    pub fn new(authority: &Authority, incarnation: Incarnation, survivor: NodeName) -> Self {
        let proof = hmac::sign(&key(authority), statement(incarnation, &survivor).as_bytes());
        Self { incarnation, survivor, proof: proof.as_ref().to_vec() }
    }

    /// Whether a holder of this CA's key has made the notice.
    pub fn is_from(&self, authority: &Authority) -> bool {
        hmac::verify(&key(authority), statement(self.incarnation, &self.survivor).as_bytes(), &self.proof)
            .is_ok()
    }

    pub(crate) fn to_line(&self) -> String {
        format!("{} {} {}\n", self.incarnation.0, self.survivor, HEXLOWER.encode(&self.proof))
    }

    pub(crate) fn from_line(line: &str) -> Option<Self> {
        let mut words = line.split(' ');
        Some(Self {
            incarnation: Incarnation(words.next()?.parse().ok()?),
            survivor: words.next()?.parse().ok()?,
            proof: HEXLOWER.decode(words.next()?.as_bytes()).ok()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use blixard_model::ClusterId;
    use blixard_model::time::UnixMillis;

    use super::*;
    use crate::KeyFiles;

    fn authority() -> Authority {
        Authority::create(ClusterId([7; 16]), UnixMillis(1 << 40)).unwrap()
    }

    #[test]
    fn notice_is_valid_only_unchanged_and_for_its_authority() {
        let authority = authority();
        let notice = RecoveryNotice::new(&authority, Incarnation(5), "n2".parse().unwrap());
        assert!(notice.is_from(&authority));
        assert!(!notice.is_from(&self::authority()));
        assert!(!RecoveryNotice { incarnation: Incarnation(6), ..notice.clone() }.is_from(&authority));
        assert!(!RecoveryNotice { survivor: "n3".parse().unwrap(), ..notice }.is_from(&authority));
    }

    #[test]
    fn recovery_keeps_earlier_notices_and_ends_the_wait_for_admission() {
        let dir = tempfile::tempdir().unwrap();
        let files = KeyFiles::below(dir.path());
        files.save_authority(&authority()).unwrap();
        files.save_admission(40).unwrap();
        assert_eq!(files.admission().unwrap(), 40);
        for incarnation in [5, 6] {
            files.record_recovery(Incarnation(incarnation), "n2".parse().unwrap()).unwrap();
        }
        let notices = files.recoveries().unwrap();
        let authority = files.authority().unwrap().unwrap();
        assert_eq!(notices.iter().filter(|notice| notice.is_from(&authority)).count(), 2);
        assert_eq!(files.admission().unwrap(), 0);
    }
}
