//! `blixard secret`.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use blixard_api::v1::{
    ApplySecretsRequest, DeleteSecretRequest, ListSecretsRequest, SecretInfo, SecretRequest, SecretRollout,
    SetSecretRequest,
};
use blixard_api::view::{one_line, utc};
use blixard_model::{SECRET_MAX_BYTES, SecretId, TenantName};
use clap::Subcommand;
use serde_json::json;

use crate::args::StaleArg;
use crate::error::{Failure, Result};
use crate::output::table::Table;
use crate::output::{NOTHING, Out};
use crate::session::{Session, call, request_id};

#[derive(Debug, Subcommand)]
pub(crate) enum SecretCommand {
    /// Store a secret from standard input or a file.
    ///
    /// The value has at most 64 KiB and is stored byte for byte, including a final newline. If it changes, a deployment
    /// restarts the VMs that list the secret in `blixard.vm.secrets`, and takes the value back if they fail. The command
    /// does not wait; `blixard deployment wait` does.
    #[command(
        after_help = "Examples:\n  blixard secret set shop/db-password < password.txt\n  blixard secret set tls-key --from-file key.pem"
    )]
    Set {
        /// Secret name: `tenant/name`, or `name` in your only tenant or in `default`.
        #[arg(value_name = "SECRET")]
        secret: SecretId,
        /// Read the value from this file instead of standard input, which `-` also selects.
        #[arg(long, value_name = "FILE")]
        from_file: Option<PathBuf>,
        /// Only store the value. VMs receive it after `blixard secret apply`.
        #[arg(long)]
        stage: bool,
        /// Confirm that a generated value, which is kept only as the previous one, is deleted.
        #[arg(short = 'y', long, visible_alias = "yes")]
        confirm: bool,
    },
    /// Roll the staged values of one tenant's secrets out together.
    #[command(
        after_help = "Examples:\n  blixard secret apply\n  blixard secret apply shop/tls-key shop/tls-cert"
    )]
    Apply {
        /// The secrets. Defaults to all that have a staged value.
        #[arg(value_name = "SECRET")]
        secrets: Vec<SecretId>,
        /// Apply all staged secrets of this tenant.
        #[arg(long, value_name = "TENANT", conflicts_with = "secrets")]
        tenant: Option<TenantName>,
    },
    /// Delete the staged value of a secret.
    #[command(after_help = "Example:\n  blixard secret discard shop/tls-key")]
    Discard {
        /// Secret name: `tenant/name`, or `name` in the tenant `default`.
        #[arg(value_name = "SECRET")]
        secret: SecretId,
    },
    /// Return a secret to its previous value, and roll that out.
    ///
    /// One previous value is kept, so a second rollback would undo the first. It needs `--confirm`.
    #[command(after_help = "Example:\n  blixard secret rollback shop/db-password")]
    Rollback {
        /// Secret name: `tenant/name`, or `name` in the tenant `default`.
        #[arg(value_name = "SECRET")]
        secret: SecretId,
        /// Return to a value that has failed, or that a rollback has taken back.
        #[arg(short = 'y', long, visible_alias = "yes")]
        confirm: bool,
    },
    /// List secrets and the VMs that use them. Values are never shown.
    #[command(visible_alias = "ls", after_help = "Example:\n  blixard secret list --tenant shop")]
    List {
        /// Only list secrets of this tenant.
        #[arg(long, value_name = "TENANT")]
        tenant: Option<TenantName>,
        #[command(flatten)]
        stale: StaleArg,
    },
    /// Delete a secret that no VM uses.
    #[command(visible_alias = "rm", after_help = "Example:\n  blixard secret delete shop/db-password")]
    Delete {
        /// Secret name: `tenant/name`, or `name` in your only tenant or in `default`.
        #[arg(value_name = "SECRET")]
        secret: SecretId,
        /// Confirm the deletion of a generated value, which kept data may need.
        #[arg(short = 'y', long, visible_alias = "yes")]
        confirm: bool,
    },
}

pub(super) async fn run(session: &mut Session<'_>, command: SecretCommand) -> Result {
    match command {
        SecretCommand::Set { secret, from_file, stage, confirm } => {
            let input = (!session.input_is_terminal).then_some(&mut session.input);
            let value = read_value(from_file.as_deref().filter(|file| file.as_os_str() != "-"), input)?;
            let request = SetSecretRequest {
                request_id: request_id()?,
                secret: secret.to_string(),
                value: value.into(),
                confirm,
            };
            if !stage {
                return set(session, &secret, request).await;
            }
            session.secrets().stage(call(request)).await?;
            let line = format_args!("{secret}: staged; roll it out with `blixard secret apply`");
            session.print_line(&json!({ "secret": secret, "staged": true }), line)
        }
        SecretCommand::Apply { secrets, tenant } => {
            let secrets = secrets.iter().map(ToString::to_string).collect();
            let tenant = tenant.map_or_default(|tenant| tenant.to_string());
            let request = ApplySecretsRequest { request_id: request_id()?, secrets, tenant };
            let rollout = session.secrets().apply(call(request)).await?.into_inner();
            print_rollout(session, &rollout)
        }
        SecretCommand::Discard { secret } => {
            let request =
                SecretRequest { request_id: request_id()?, secret: secret.to_string(), confirm: false };
            session.secrets().discard(call(request)).await?;
            let line = format_args!("{secret}: discarded the staged value");
            session.print_line(&json!({ "secret": secret, "staged": false }), line)
        }
        SecretCommand::Rollback { secret, confirm } => {
            let request = SecretRequest { request_id: request_id()?, secret: secret.to_string(), confirm };
            let rollout = session.secrets().rollback(call(request)).await?.into_inner();
            print_rollout(session, &rollout)
        }
        SecretCommand::List { tenant, stale } => {
            let tenant = tenant.map_or_default(|tenant| tenant.to_string());
            list(session, ListSecretsRequest { tenant, stale: stale.stale }).await
        }
        SecretCommand::Delete { secret, confirm } => delete(session, &secret, confirm).await,
    }
}

/// `input` is standard input, unless that is a terminal.
fn read_value(file: Option<&Path>, input: Option<impl Read>) -> Result<Vec<u8>> {
    let source = file.map_or_else(|| "standard input".to_owned(), |file| file.display().to_string());
    let invalid = |problem: &str| {
        Failure::usage(format!("cannot read the secret from {source}: {problem}"))
            .hint("pass 1 byte to 64 KiB through a pipe, with `< FILE` or with `--from-file FILE`")
    };
    let mut value = Vec::new();
    let limit = SECRET_MAX_BYTES as u64 + 1;
    let read = match (file, input) {
        (Some(file), _) => File::open(file).and_then(|file| file.take(limit).read_to_end(&mut value)),
        (None, Some(input)) => input.take(limit).read_to_end(&mut value),
        (None, None) => return Err(invalid("it is a terminal, which would show the value")),
    };
    match read.map_err(|error| invalid(&error.to_string()))? {
        0 => Err(invalid("it is empty")),
        size if size > SECRET_MAX_BYTES => Err(invalid("it is larger than 64 KiB")),
        _ => Ok(value),
    }
}

async fn set(session: &mut Session<'_>, id: &SecretId, request: SetSecretRequest) -> Result {
    let set = session.secrets().set(call(request)).await?.into_inner();
    let result = json!({
        "secret": id,
        "version": set.version,
        "changed": set.changed,
        "restarting": set.restarting,
        "deployment": (set.deployment > 0).then_some(set.deployment),
    });
    let effect = if set.changed { effect(&set.restarting, set.deployment) } else { "; unchanged".to_owned() };
    session.print_line(&result, format_args!("{id}: version {}{effect}", set.version))
}

fn print_rollout(session: &mut Session<'_>, rollout: &SecretRollout) -> Result {
    let SecretRollout { versions, restarting, deployment } = rollout;
    let secrets: Vec<_> =
        versions.iter().map(|(id, version)| json!({ "secret": id, "version": version })).collect();
    let result = json!({ "secrets": secrets, "restarting": restarting, "deployment": (*deployment > 0).then_some(deployment) });
    let versions: Vec<_> = versions.iter().map(|(id, version)| format!("{id}: version {version}")).collect();
    session.print_line(
        &result,
        format_args!("{}{}", one_line(&versions.join(", ")), effect(restarting, *deployment)),
    )
}

fn effect(restarting: &[String], deployment: u64) -> String {
    let vms = one_line(&restarting.join(", "));
    match deployment {
        _ if restarting.is_empty() => String::new(),
        0 => format!("; restarting {vms}"),
        number => format!("; restarting {vms} in deployment {number}"),
    }
}

async fn list(session: &mut Session<'_>, request: ListSecretsRequest) -> Result {
    let secrets = session.secrets().list(call(request)).await?.into_inner().secrets;
    let view = |info: &SecretInfo| {
        json!({
            "secret": info.secret,
            "version": info.version,
            "updatedAtMs": info.updated_at_ms,
            "usedBy": info.used_by,
            "staged": info.has_staged,
            "rollingOut": info.is_rolling_out,
        })
    };
    let json = json!({ "secrets": secrets.iter().map(view).collect::<Vec<_>>() });
    let names = secrets.iter().map(|info| &info.secret);
    session.print_list(&json, names, "no secrets; store one with `blixard secret set`", |out| {
        table(out, &secrets)
    })
}

fn table(out: &mut Out<'_>, secrets: &[SecretInfo]) -> io::Result<()> {
    let mut table = Table::new(["NAME", "VERSION", "UPDATED", "USED BY"]);
    for info in secrets {
        let users = if info.used_by.is_empty() { NOTHING.to_owned() } else { info.used_by.join(", ") };
        let notes = [(info.is_rolling_out, " (rolling out)"), (info.has_staged, " (staged)")];
        let notes: String = notes.into_iter().filter(|(applies, _)| *applies).map(|(_, note)| note).collect();
        table.row([info.secret.clone(), format!("{}{notes}", info.version), utc(info.updated_at_ms), users]);
    }
    table.write(out)
}

async fn delete(session: &mut Session<'_>, id: &SecretId, confirm: bool) -> Result {
    let request = DeleteSecretRequest { request_id: request_id()?, secret: id.to_string(), confirm };
    session.secrets().delete(call(request)).await?;
    session.print_line(&json!({ "secret": id, "deleted": true }), format_args!("{id}: deleted"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_is_read_byte_for_byte() {
        let value = b"\xef\xbb\xbf\0\xff\r\n";
        assert_eq!(read_value(None, Some(value.as_slice())).ok(), Some(value.to_vec()));
    }

    #[test]
    fn empty_endless_and_terminal_input_are_refused() {
        assert!(read_value(None, Some(io::empty())).is_err());
        assert!(read_value(None, Some(io::repeat(0))).is_err());
        assert!(read_value(None, None::<io::Empty>).is_err());
    }
}
