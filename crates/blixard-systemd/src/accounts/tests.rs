//! Accounts on a disk of their own, with a host that knows what it is told, or nothing.

use blixard_fakes::accounts::contract;
use tempfile::TempDir;

use super::*;

/// A host that finds whom it is told of; a test cannot change the machine's name services.
#[expect(clippy::unnecessary_wraps, reason = "it stands in for what may fail")]
fn knows(name: &str) -> Result<Option<u32>, Error> {
    let account = Account { user: name.to_owned(), group: name.to_owned() };
    Ok(OwnNumber::of(&account).map(OwnNumber::uid))
}

fn records(dir: &TempDir) -> UserRecords {
    let (vms_dir, records) = (dir.path().join("vms"), dir.path().join("userdb"));
    UserRecords { vms_dir, records, look_up: knows, alone: Arc::default() }
}

/// Only root gives directories away.
fn is_root() -> bool {
    fs::metadata("/proc/self").unwrap().uid() == 0
}

fn recorded(dir: &TempDir) -> BTreeSet<String> {
    let listed = entries(&dir.path().join("userdb")).unwrap();
    listed.iter().map(|path| path.file_name().unwrap().to_str().unwrap().to_owned()).collect()
}

#[tokio::test]
async fn the_user_database_keeps_the_contract_of_accounts() {
    let dir = tempfile::tempdir().unwrap();
    if is_root() {
        contract::keeps(&records(&dir)).await.unwrap();
    }
}

#[tokio::test]
async fn a_record_tells_of_the_account_and_goes_when_it_is_closed() {
    let dir = tempfile::tempdir().unwrap();
    if !is_root() {
        return;
    }
    let (accounts, vm): (_, VmId) = (records(&dir), "shop/web".parse().unwrap());
    let account = accounts.open(vm.clone()).await.unwrap();
    let uid = OwnNumber::of(&account).unwrap().uid();
    let names = ["user", "group"].map(|kind| [format!("{}.{kind}", account.user), format!("{uid}.{kind}")]);
    assert_eq!(recorded(&dir), names.into_iter().flatten().collect());
    let record = fs::read_to_string(dir.path().join(format!("userdb/{uid}.user"))).unwrap();
    let told: serde_json::Value = serde_json::from_str(&record).unwrap();
    assert_eq!((&told["uid"], &told["gid"], &told["locked"]), (&json!(uid), &json!(uid), &json!(true)));
    accounts.close(vm.clone()).await.unwrap();
    assert_eq!(recorded(&dir), BTreeSet::new());
    assert_eq!(accounts.open(vm).await.unwrap(), account, "its directory is still there");
}

#[tokio::test]
async fn what_root_has_left_becomes_the_accounts_and_no_vm_gets_the_number_of_anothers_files() {
    let dir = tempfile::tempdir().unwrap();
    if !is_root() {
        return;
    }
    let (accounts, vm): (_, VmId) = (records(&dir), "web".parse().unwrap());
    let state_dir = accounts.state_dir(&vm);
    fs::create_dir_all(state_dir.join("disks")).unwrap();
    fs::write(state_dir.join("disks/data.img"), "").unwrap();
    let first = OwnNumber::of(&accounts.open(vm.clone()).await.unwrap()).unwrap();
    assert_eq!(fs::metadata(state_dir.join("disks/data.img")).unwrap().uid(), first.uid());
    // Files of a vm that is gone have the number that this one would get.
    fs::rename(&state_dir, state_dir.with_file_name("gone")).unwrap();
    let second = OwnNumber::of(&accounts.open(vm.clone()).await.unwrap()).unwrap();
    assert_eq!(second, first.next());
    // A copy that somebody has made is not the vm's, either.
    fs::create_dir(state_dir.with_file_name("copy")).unwrap();
    std::os::unix::fs::chown(state_dir.with_file_name("copy"), Some(second.uid()), None).unwrap();
    assert_eq!(OwnNumber::of(&accounts.open(vm).await.unwrap()), Some(second.next()));
}

#[tokio::test]
async fn a_host_that_does_not_find_such_accounts_says_what_it_lacks() {
    let dir = tempfile::tempdir().unwrap();
    let accounts = UserRecords { look_up: |_| Ok(None), ..records(&dir) };
    let text = accounts.check().unwrap_err().to_string().replace(&dir.path().display().to_string(), "DIR");
    insta::assert_snapshot!(text, @"this host does not find the accounts that vms get (blixard-vms is in DIR/userdb and not known): install libnss-systemd, and have `passwd:` and `group:` in /etc/nsswitch.conf name `systemd`");
    if is_root() {
        let refused = accounts.open("web".parse().unwrap()).await;
        assert!(matches!(refused, Err(AccountError::NotFound { .. })), "{refused:?}");
    }
}

#[test]
fn a_name_service_that_is_asked_again_only_after_a_hundred_look_ups_is_found() {
    let mut asked = 0;
    let found = asked_again(|| {
        asked += 1;
        Ok((asked == 101).then_some(7))
    });
    assert_eq!(found.unwrap(), Some(7));
    assert_eq!(asked_again(|| Ok(None)).unwrap(), None);
}
