//! `blixard secret`.

use std::fs::File;
use std::io::{self, Read, Write as _};
use std::path::{Path, PathBuf};

use blixard_core::model::Feature;
use blixard_proto::v1::{DeleteSecretRequest, ListSecretsRequest, SecretInfo, SetSecretRequest};
use blixard_types::{SECRET_MAX_BYTES, SecretId, TenantName};
use blixard_view::{one_line, utc};
use clap::Subcommand;
use serde_json::json;

use crate::args::StaleArg;
use crate::compatibility::Requires as _;
use crate::error::{Failure, Result};
use crate::output::table::Table;
use crate::output::{Format, NOTHING, Out, json};
use crate::session::{Session, call, request_id};

#[derive(Debug, Subcommand)]
pub(crate) enum SecretCommand {
    /// Store a secret from standard input or a file.
    ///
    /// The value has at most 64 KiB and is stored byte for byte, including a final newline. If it changes, the VMs that
    /// list the secret in `blixard.vm.secrets` are restarted. The command does not wait for them.
    #[command(
        after_help = "Examples:\n  blixard secret set shop/db-password < password.txt\n  blixard secret set tls-key --from-file key.pem"
    )]
    Set {
        /// Secret name: `tenant/name`, or `name` in the tenant `default`.
        #[arg(value_name = "SECRET")]
        secret: SecretId,
        /// Read the value from this file instead of standard input, which `-` also selects.
        #[arg(long, value_name = "FILE")]
        from_file: Option<PathBuf>,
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
    #[command(
        visible_alias = "rm",
        alias = "remove",
        after_help = "Example:\n  blixard secret delete shop/db-password"
    )]
    Delete {
        /// Secret name: `tenant/name`, or `name` in the tenant `default`.
        #[arg(value_name = "SECRET")]
        secret: SecretId,
    },
}

pub(super) async fn run(session: &mut Session<'_>, command: SecretCommand) -> Result {
    match command {
        SecretCommand::Set { secret, from_file } => {
            let input = (!session.input_is_terminal).then_some(&mut session.input);
            let value = read_value(from_file.as_deref().filter(|file| file.as_os_str() != "-"), input)?;
            set(session, &secret, value).await
        }
        SecretCommand::List { tenant, stale } => {
            let tenant = tenant.map(|tenant| tenant.to_string()).unwrap_or_default();
            list(session, ListSecretsRequest { tenant, stale: stale.stale }).await
        }
        SecretCommand::Delete { secret } => delete(session, &secret).await,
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

async fn set(session: &mut Session<'_>, id: &SecretId, value: Vec<u8>) -> Result {
    let secret = id.to_string();
    let request = SetSecretRequest { request_id: request_id()?, secret, value: value.into() };
    let set = session.secrets().set(call(request)).await.requires(Feature::Secrets)?;
    if session.format == Format::Json {
        let result = json!({ "secret": id, "version": set.version, "changed": set.changed, "restarting": set.restarting });
        return json::write(session.out, &result);
    }
    let effect = match (set.changed, set.restarting.as_slice()) {
        (false, _) => "; unchanged".to_owned(),
        (true, []) => String::new(),
        (true, vms) => format!("; restarting {}", one_line(&vms.join(", "))),
    };
    Ok(writeln!(session.out, "{id}: version {}{effect}", set.version)?)
}

async fn list(session: &mut Session<'_>, request: ListSecretsRequest) -> Result {
    let secrets = session.secrets().list(call(request)).await.requires(Feature::Secrets)?.secrets;
    let view = |info: &SecretInfo| {
        json!({
            "secret": info.secret,
            "version": info.version,
            "updatedAtMs": info.updated_at_ms,
            "usedBy": info.used_by,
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
        table.row([info.secret.clone(), info.version.to_string(), utc(info.updated_at_ms), users]);
    }
    table.write(out)
}

async fn delete(session: &mut Session<'_>, id: &SecretId) -> Result {
    let request = DeleteSecretRequest { request_id: request_id()?, secret: id.to_string() };
    session.secrets().delete(call(request)).await.requires(Feature::Secrets)?;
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
