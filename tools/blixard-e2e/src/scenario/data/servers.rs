//! The S3 and SFTP servers that hold repositories. They run on a test host without Blixard.

use serde_json::{Value, json};

use crate::host::Host;
use crate::{Workspace, conda};

pub(super) const S3_LOGIN: &str = "tester:s3-key-of-the-test";
/// The directory of the S3 server's buckets.
pub(super) const BUCKETS: &str = "/srv/s3";

/// Starts the S3 server as the unit `s3`. Returns the declaration of a repository in one of its buckets.
pub(super) fn s3(host: &Host) -> anyhow::Result<impl Fn(&str) -> Value + use<>> {
    // Debian's rclone is too old to serve S3.
    let rclone = conda::program(&Workspace::here()?, "rclone", ">=1.68")?;
    host.copy_in(&rclone, "/usr/local/bin/rclone", 0o755)?;
    let (address, key) = (format!("{}:9000", host.address()), S3_LOGIN.replace(':', ","));
    let command = format!(
        "/usr/local/bin/rclone serve s3 --addr {address} --auth-key {key} --dir-cache-time 0s {BUCKETS}"
    );
    host.write("/etc/systemd/system/s3.service", format!("[Service]\nExecStart={command}\n"), 0o644)?;
    host.shell(&format!("mkdir -p {BUCKETS}; systemctl daemon-reload; systemctl start s3"))?;
    host.await_success(&format!("curl -sS http://{address}/"))?;
    Ok(
        move |bucket: &str| json!({ "url": format!("s3:http://{address}/{bucket}"), "secret": "restic", "loginSecret": "s3" }),
    )
}

/// Starts sshd. Returns the declaration of a repository there, and the private key for the secret `ssh`.
pub(in crate::scenario) fn sftp(host: &Host) -> anyhow::Result<(Value, String)> {
    host.shell(
        "useradd --create-home --password '*' store; cd /root
        for key in host_key client_key; do ssh-keygen -q -t ed25519 -N '' -C '' -f $key; done
        install -D -m 644 client_key.pub /home/store/.ssh/authorized_keys
        systemd-run --quiet --unit=test-sshd -p Type=notify -p RuntimeDirectory=sshd /usr/sbin/sshd -D -h /root/host_key",
    )?;
    let (url, key) = (
        format!("sftp:store@{}:/home/store/repository", host.address()),
        host.shell("cat /root/host_key.pub")?,
    );
    Ok((
        json!({ "url": url, "secret": "restic", "loginSecret": "ssh", "hostKey": key.trim() }),
        host.shell("cat /root/client_key")?,
    ))
}
