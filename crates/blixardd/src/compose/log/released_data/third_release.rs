//! Opens the data directories that release 0.2.0 wrote, at state machine version 10.

use blixard_pki::{KeyFiles, WebCertificate};

use super::*;

fn assert_has_every_feature(state: &ClusterState) {
    assert!(state.data.snapshots[&vm("db")].contains_key(&"released".parse().unwrap()));
    assert!(state.data.protected[&vm("db")].backups.last.is_some());
    assert!(state.gitops[&"infra".parse().unwrap()].attempt.is_some());
    assert_eq!(state.instance_name(&vm("shop")).for_host(), vm("shop--surge"));

    let domain = "shop.localhost".parse().unwrap();
    let data_dir = copy_of("release-3/server");
    let key = KeyFiles::below(data_dir.path()).cluster_key(state.secrets.key.unwrap()).unwrap().unwrap();
    let (id, secret) = state.secrets.values.get_key_value(&"admin/shop-pem".parse().unwrap()).unwrap();
    let certificate = WebCertificate::parse(&domain, &key.decrypt(id, &secret.ciphertext).unwrap()).unwrap();
    assert_eq!(state.ingress.served(&domain).unwrap().1.id, certificate.id());
}

#[tokio::test]
async fn log_restores_same_state() {
    assert_has_every_feature(&verified_state_of("release-3/server").await);
    assert_eq!(prepare_volume(copy_of("release-3/server").path()).await.unwrap(), []);
}

#[tokio::test]
async fn checkpoint_restores_every_feature() {
    assert_has_every_feature(&state_of("release-3/restored").await);
}
