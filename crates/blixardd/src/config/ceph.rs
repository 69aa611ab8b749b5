//! Checks `[host.ceph]`.

use blixard_storage::CephAccess;

use super::{InvalidKey, ensure, ensure_absolute};

pub(super) fn check(ceph: &CephAccess) -> Result<(), InvalidKey> {
    ensure_absolute("host.ceph.config", Some(&ceph.config))?;
    ensure_absolute("host.ceph.keyring", Some(&ceph.keyring))?;
    ensure(!ceph.user.starts_with("client."), "host.ceph.user", "must be the name without `client.`")?;
    // Both become part of option strings.
    for (key, name) in [("host.ceph.user", &ceph.user), ("host.ceph.pool", &ceph.pool)] {
        let is_plain = name.chars().all(|one| one.is_ascii_alphanumeric() || "_-.".contains(one));
        ensure(is_plain && !name.is_empty(), key, "must be a name of letters, digits, `_`, `-` and `.`")?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unusable_value_is_refused_by_its_key() {
        for (key, value) in
            [("keyring", "key"), ("user", "client.blixard"), ("pool", "a:conf=b"), ("pool", "")]
        {
            let access = toml::from_str(&format!("{key} = {value:?}")).unwrap();
            assert_eq!(check(&access).unwrap_err().key, format!("host.ceph.{key}"));
        }
        assert!(check(&CephAccess::default()).is_ok());
    }
}
