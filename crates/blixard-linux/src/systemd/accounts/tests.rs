//! Tests of user records in a temporary directory, with a fake name service.

use std::assert_matches;

use blixard_fakes::accounts::contract;
use tempfile::TempDir;

use super::*;

/// A name service that resolves every per-VM account. Tests cannot change the machine's own.
#[expect(clippy::unnecessary_wraps, reason = "replaces a fallible function")]
fn resolve_all(name: &str) -> Result<Option<u32>, Error> {
    let account = Account { user: name.to_owned(), group: name.to_owned() };
    Ok(OwnNumber::of(&account).map(OwnNumber::uid))
}

fn records(dir: &TempDir) -> UserRecords {
    let (vms_dir, records) = (dir.path().join("vms"), dir.path().join("userdb"));
    UserRecords { vms_dir, records, look_up: resolve_all, allocation: Arc::default() }
}

fn recorded(dir: &TempDir) -> BTreeSet<String> {
    let listed = entries(&dir.path().join("userdb")).unwrap();
    listed.iter().map(|path| path.file_name().unwrap().to_str().unwrap().to_owned()).collect()
}

#[tokio::test]
#[ignore = "needs root"]
async fn user_records_pass_accounts_contract() {
    let dir = tempfile::tempdir().unwrap();
    contract::keeps(&records(&dir)).await.unwrap();
}

#[tokio::test]
#[ignore = "needs root"]
async fn record_exists_until_account_is_closed() {
    let dir = tempfile::tempdir().unwrap();
    let (accounts, vm): (_, VmId) = (records(&dir), "shop/web".parse().unwrap());
    let account = accounts.open(vm.clone()).await.unwrap();
    let uid = OwnNumber::of(&account).unwrap().uid();
    let names = ["user", "group"].map(|kind| [format!("{}.{kind}", account.user), format!("{uid}.{kind}")]);
    assert_eq!(recorded(&dir), names.into_iter().flatten().collect());
    let record = fs::read_to_string(dir.path().join(format!("userdb/{uid}.user"))).unwrap();
    let parsed: serde_json::Value = serde_json::from_str(&record).unwrap();
    assert_eq!((&parsed["uid"], &parsed["gid"], &parsed["locked"]), (&json!(uid), &json!(uid), &json!(true)));
    accounts.close(vm.clone()).await.unwrap();
    assert_eq!(recorded(&dir), BTreeSet::new());
    assert_eq!(accounts.open(vm).await.unwrap(), account, "the directory keeps the UID");
}

#[tokio::test]
#[ignore = "needs root"]
async fn account_adopts_files_and_avoids_used_uids() {
    let dir = tempfile::tempdir().unwrap();
    let (accounts, vm): (_, VmId) = (records(&dir), "web".parse().unwrap());
    let state_dir = accounts.state_dir(&vm);
    fs::create_dir_all(state_dir.join("disks")).unwrap();
    fs::write(state_dir.join("disks/data.img"), "").unwrap();
    let first = OwnNumber::of(&accounts.open(vm.clone()).await.unwrap()).unwrap();
    assert_eq!(fs::metadata(state_dir.join("disks/data.img")).unwrap().uid(), first.uid());
    // A deleted VM's files have the UID that this VM would get.
    fs::rename(&state_dir, state_dir.with_file_name("gone")).unwrap();
    let second = OwnNumber::of(&accounts.open(vm.clone()).await.unwrap()).unwrap();
    assert_eq!(second, first.next());
    // A copy of the directory also makes its UID unavailable.
    fs::create_dir(state_dir.with_file_name("copy")).unwrap();
    std::os::unix::fs::chown(state_dir.with_file_name("copy"), Some(second.uid()), None).unwrap();
    assert_eq!(OwnNumber::of(&accounts.open(vm).await.unwrap()), Some(second.next()));
}

#[tokio::test]
#[ignore = "needs root"]
async fn unresolvable_account_error_names_missing_package() {
    let dir = tempfile::tempdir().unwrap();
    let accounts = UserRecords { look_up: |_| Ok(None), ..records(&dir) };
    let text = accounts.check().unwrap_err().to_string().replace(&dir.path().display().to_string(), "DIR");
    insta::assert_snapshot!(text, @"this host cannot resolve VM accounts (blixard-vms is in DIR/userdb but does not resolve): install libnss-systemd, and add `systemd` to `passwd:` and `group:` in /etc/nsswitch.conf");
    let refused = accounts.open("web".parse().unwrap()).await;
    assert_matches!(refused, Err(AccountError::NotFound { .. }));
}

#[test]
fn lookup_outlasts_glibc_nscd_retry_count() {
    let mut lookups = 0;
    let found = retry_lookup(|| {
        lookups += 1;
        Ok((lookups == 101).then_some(7))
    });
    assert_eq!(found.unwrap(), Some(7));
    assert_eq!(retry_lookup(|| Ok(None)).unwrap(), None);
}
