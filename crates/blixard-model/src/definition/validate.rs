//! The rules that every stored definition obeys. They must never become stricter, because they apply to old logs.

use super::input::{is_file_name, range, rule_broken};
use super::{Account, CheckTarget, ConstraintOperator, Definition, SpecError, VmKind};

impl Definition {
    /// Fails with the first problem and its key.
    pub fn validate(&self) -> Result<(), SpecError> {
        self.check_numbers()?;
        self.check_health()?;
        self.check_agent()?;
        self.check_identity()?;
        self.check_network()?;
        self.check_lans()?;
        self.check_account()?;
        self.check_interfaces()?;
        self.check_shares()?;
        self.check_volumes()?;
        super::device::check(&self.devices)?;
        self.check_credentials()?;
        self.check_secrets()?;
        self.check_schedule()?;
        self.check_task()?;
        self.check_rbd()?;
        self.check_replace()?;
        self.check_labels()
    }

    fn check_numbers(&self) -> Result<(), SpecError> {
        const HOUR: u64 = 3_600_000;
        const DAY: u64 = 24 * HOUR;
        range("resources.vcpus", u64::from(self.resources.vcpus), 1..=1024)?;
        range("resources.memoryMib", self.resources.memory_mib, 16..=16 << 20)?;
        range("resources.overheadMib", self.resources.overhead_mib, 0..=64 << 10)?;
        range("stopTimeoutMs", self.stop_timeout(), 0..=HOUR)?;
        range("health.activeForMs", self.health.active_for_ms, 0..=HOUR)?;
        range("health.deadlineMs", self.health.deadline_ms, 1000..=DAY)?;
        range("health.restartAfterMs", self.health.restart_after_ms.unwrap_or(0), 0..=DAY)?;
        range("restart.delayMs", self.restart.delay_ms, 1000..=HOUR)?;
        range("restart.burst", u64::from(self.restart.burst), 1..=1000)?;
        range("restart.withinMs", self.restart.within_ms, 1000..=DAY)?;
        range("vsockCid", u64::from(self.vsock_cid.unwrap_or(3)), 3..=u64::from(u32::MAX - 1))
    }

    fn check_health(&self) -> Result<(), SpecError> {
        if self.kind == VmKind::Task && !self.health.checks.is_empty() {
            let rule = "a task cannot have health checks";
            return rule_broken("health.checks".to_owned(), &"task", rule);
        }
        for (at, check) in self.health.targets().enumerate() {
            let (CheckTarget::Tcp { address } | CheckTarget::Http { address, .. }) = check else { continue };
            if check.own_port().is_none() && address.parse::<std::net::SocketAddr>().is_err() {
                let rule = "expected address:port, as in 10.0.0.2:80 or [fd00::2]:80";
                return rule_broken(format!("health.checks[{at}].address"), address, rule);
            }
            if let CheckTarget::Http { path, .. } = check
                && (!path.starts_with('/') || path.bytes().any(|byte| !byte.is_ascii_graphic()))
            {
                let rule = "expected a path that begins with `/` and has no spaces or control characters";
                return rule_broken(format!("health.checks[{at}].path"), path, rule);
            }
            let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.:[]".contains(&byte);
            if let CheckTarget::Http { host: Some(host), .. } = check
                && !((1..=260).contains(&host.len()) && host.bytes().all(is_plain))
            {
                let rule = "expected a host name such as wiki.example.org, with an optional port";
                return rule_broken(format!("health.checks[{at}].host"), host, rule);
            }
        }
        Ok(())
    }

    fn check_account(&self) -> Result<(), SpecError> {
        let Some(Account { user, group }) = &self.account else { return Ok(()) };
        for (key, name) in [("account.user", user), ("account.group", group)] {
            if !Account::is_name(name) {
                let rule = "an account name has at most 31 lower-case letters, digits, `_` or `-`";
                return rule_broken(key.to_owned(), name, rule);
            }
            if Account::is_reserved(name) {
                let rule = "this name is reserved for dedicated VM accounts; omit `account` to get one";
                return rule_broken(key.to_owned(), name, rule);
            }
        }
        Ok(())
    }

    fn check_labels(&self) -> Result<(), SpecError> {
        use ConstraintOperator::{Absent, Exists, In, NotIn};
        let placement = &self.placement;
        for (list, all) in [("constraints", &placement.constraints), ("preferences", &placement.preferences)]
        {
            for (at, constraint) in all.iter().enumerate() {
                let fits = match constraint.operator {
                    In | NotIn => !constraint.values.is_empty(),
                    Exists | Absent => constraint.values.is_empty(),
                };
                if !fits {
                    let rule = "`in` and `not-in` take at least one value, `exists` and `absent` none";
                    let key = format!("placement.{list}[{at}].values");
                    return rule_broken(key, &constraint.values.join(" "), rule);
                }
            }
        }
        Ok(())
    }

    fn check_credentials(&self) -> Result<(), SpecError> {
        for (name, source) in &self.credentials {
            if !is_file_name(name) {
                let rule = "a credential's name has letters, digits, `-`, `_` or `.`";
                return rule_broken("credentials".to_owned(), name, rule);
            }
            // A credential's path must not have the suffix that marks encrypted credential files on the host.
            let sealed = source.to_ascii_lowercase().ends_with(".cred");
            if sealed || source.len() > 1024 || !source.split('/').all(is_file_name) {
                let rule = "expected a path relative to the tenant's credentials directory, such as `web/key`, \
                     without `..` or the suffix `.cred`";
                return rule_broken(format!("credentials.{name}"), source, rule);
            }
        }
        Ok(())
    }
}
