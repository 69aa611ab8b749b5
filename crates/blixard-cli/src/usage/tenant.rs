//! Puts names without a tenant into the caller's only tenant.
//!
//! A parsed name no longer shows whether its tenant was typed. The command line is therefore parsed a second time, with
//! the tenant in front of each bare name. Arguments are recognised by their type, so a new command needs no change here.

use std::any::TypeId;
use std::ffi::OsStr;
use std::marker::PhantomData;

use blixard_model::{SecretId, TenantName, VmId, VmName, VolumeId};
use clap::builder::{TypedValueParser, ValueParser};
use clap::{Arg, ArgMatches, Command};

use crate::commands::VolumesOf;
use crate::commands::vm::guest::copy::Location;

/// Makes a parser that adds the tenant before it calls the argument's own parser.
type Wrapper = fn(ValueParser, TenantName) -> ValueParser;

fn wrapper(arg: &Arg) -> Option<Wrapper> {
    fn of<T: Clone + Send + Sync + 'static>() -> (TypeId, Wrapper) {
        (TypeId::of::<T>(), |inner, tenant| Qualified::<T> { inner, tenant, parsed: PhantomData }.into())
    }
    let types = [of::<VmId>(), of::<SecretId>(), of::<VolumeId>(), of::<VolumesOf>(), of::<Location>()];
    types.into_iter().find(|(id, _)| arg.get_value_parser().type_id() == *id).map(|(_, wrapper)| wrapper)
}

/// `value` is `NAME` or `NAME:REST`. In `vm cp`, the first form is a local file.
fn is_bare(parser: &ValueParser, value: &OsStr) -> bool {
    let text = value.to_str().unwrap_or_default();
    match text.split_once(':') {
        Some((vm, _)) => vm.parse::<VmName>().is_ok(),
        None => !text.contains('/') && parser.type_id() != TypeId::of::<Location>(),
    }
}

/// Whether the command line names a VM, a volume or a secret without its tenant.
pub(super) fn has_bare_name(command: &Command, matches: &ArgMatches) -> bool {
    if let Some((name, matches)) = matches.subcommand() {
        return command.find_subcommand(name).is_some_and(|command| has_bare_name(command, matches));
    }
    command.get_arguments().filter(|arg| wrapper(arg).is_some()).any(|arg| {
        let mut values = matches.get_raw(arg.get_id().as_str()).into_iter().flatten();
        values.any(|value| is_bare(arg.get_value_parser(), value))
    })
}

pub(super) fn qualify(command: Command, tenant: &TenantName) -> Command {
    let qualify_arg = |arg: Arg| match wrapper(&arg) {
        Some(wrap) => {
            let parser = wrap(arg.get_value_parser().clone(), tenant.clone());
            arg.value_parser(parser)
        }
        None => arg,
    };
    command.mut_args(qualify_arg).mut_subcommands(|command| qualify(command, tenant))
}

#[derive(Clone)]
struct Qualified<T> {
    inner: ValueParser,
    tenant: TenantName,
    parsed: PhantomData<T>,
}

impl<T: Clone + Send + Sync + 'static> TypedValueParser for Qualified<T> {
    type Value = T;

    fn parse_ref(&self, _: &Command, _: Option<&Arg>, value: &OsStr) -> Result<T, clap::Error> {
        let is_bare = is_bare(&self.inner, value);
        let value =
            if is_bare { format!("{}/{}", self.tenant, value.display()).into() } else { value.to_owned() };
        // clap runs an untyped parser only as part of a command.
        let command = Command::new("blixard").no_binary_name(true);
        let command = command.arg(Arg::new("NAME").value_parser(self.inner.clone()));
        let parsed = command.try_get_matches_from(["--".into(), value])?.remove_one("NAME");
        parsed.ok_or_else(|| clap::Error::new(clap::error::ErrorKind::InvalidValue))
    }
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use crate::usage::{parse, parse_in};

    #[test]
    fn only_bare_names_get_the_tenant() {
        for (bare, full) in [
            ("vm stop web default/db api", "vm stop shop/web default/db shop/api"),
            ("vm exec web -- cat web", "vm exec shop/web -- cat web"),
            ("vm cp web web:/srv/web", "vm cp web shop/web:/srv/web"),
            ("vm cp ./web:/x blog/web:/x", "vm cp ./web:/x blog/web:/x"),
            ("vm cp db:/x -", "vm cp shop/db:/x -"),
            ("ps --group=web --node web", "ps --group=shop/web --node web"),
            ("secret delete key", "secret delete shop/key"),
            ("volume import db:images/var.img db", "volume import shop/db:images/var.img db"),
            ("volume forget db", "volume forget shop/db"),
            ("logs default/web", "logs default/web"),
            ("node cordon web", "node cordon web"),
        ] {
            let words =
                |line: &str| ["blixard"].into_iter().chain(line.split(' ')).map(OsString::from).collect();
            let (bare_words, full_words): (Vec<_>, Vec<_>) = (words(bare), words(full));
            let qualified = parse_in(&bare_words, None, Some(&"shop".parse().unwrap())).unwrap();
            let [first, typed] = [&bare_words, &full_words].map(|words| parse(words, None).unwrap());
            assert_eq!(format!("{:?}", qualified.command), format!("{:?}", typed.command));
            assert_eq!((first.has_bare_name, typed.has_bare_name), (bare != full, false), "{bare}");
        }
    }
}
