//! Asks a guest to shut down through its agent, for guests that ignore the hypervisor's key press or power button.
//!
//! The request is an ordinary command, so that every agent understands it.

use std::time::Duration;

use blixard_model::VmId;

use super::Guests;

/// The head start of the runner's own shutdown program, and the pause between attempts.
const DELAY: Duration = Duration::from_secs(2);

/// Firecracker on x86-64 exits only when a guest with `reboot=k` reboots. The job is the one that systemd starts for
/// Ctrl-Alt-Del or a signal: it needs neither D-Bus nor logind, and cannot replace a shutdown that has begun.
const SCRIPT: &str = r#"read -r arguments </proc/cmdline
case " $arguments " in *" reboot=k "*) target=reboot ;; *) target=poweroff ;; esac
exec systemctl start --no-block --job-mode=replace-irreversibly "$target.target""#;

impl Guests {
    /// Returns once the agent has run the request, or if the VM has no agent. Waits for an agent that has not connected
    /// yet, so the caller must limit the time.
    pub async fn request_shutdown(&self, vm: &VmId) {
        let Some(mut handle) = self.handle(vm) else { return };
        loop {
            tokio::time::sleep(DELAY).await;
            let Some(client) = handle.connected().await else { return };
            match super::execute(client, ["/bin/sh", "-c", SCRIPT].map(str::to_owned).to_vec()).await {
                Ok(Some((0, _))) => {
                    return tracing::info!(%vm, "requested the shutdown through the guest agent");
                }
                // The guest is already shutting down, or does not run systemd.
                Ok(status) => {
                    return tracing::debug!(%vm, ?status, "the guest agent did not start a shutdown");
                }
                Err(error) => tracing::debug!(%vm, %error, "cannot request a shutdown from the guest agent"),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use blixard_guest::wire::{Control, Request};

    use super::*;
    use crate::guest::tests::FakeAgent;

    #[tokio::test]
    async fn answered_request_is_not_repeated() {
        let agent = FakeAgent::connect(vec![Control::Exit(1)]).await;
        agent.guests.request_shutdown(&agent.vm).await;
        let requests = agent.requests.lock();
        assert_matches!(requests.as_slice(), [Request::Exec { terminal: None, .. }], "{requests:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn guest_without_agent_is_not_waited_for() {
        let begun = tokio::time::Instant::now();
        Guests::default().request_shutdown(&"web".parse().unwrap()).await;
        assert_eq!(begun.elapsed(), Duration::ZERO);
    }
}
