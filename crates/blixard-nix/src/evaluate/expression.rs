//! Generates the Nix function that is applied to a flake's outputs.

use blixard_core::ports::nix::FlakeOutput;
use blixard_model::nix_string;

const EVALUATE: &str = include_str!("../evaluate.nix");
const CONVERT: &str = include_str!("../../../../modules/guest/from-microvm.nix");

/// A VM to evaluate.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Wanted {
    /// The flake output in which to look for the VM's name. If `None`, it is looked for among all VMs that the flake
    /// provides.
    pub(crate) output: Option<FlakeOutput>,
    pub(crate) name: String,
    /// The VM's name in `microvm.vms`, if `name` is a microvm.nix host.
    pub(crate) guest: Option<String>,
}

impl Wanted {
    /// Formats the VM as an element of a Nix list.
    pub(crate) fn nix(&self) -> String {
        let output = self.output.map_or_else(|| "null".to_owned(), |output| nix_string(output.name()));
        let guest = self.guest.as_ref().map(|guest| format!(" guest = {};", nix_string(guest)));
        format!("{{ output = {output}; name = {};{} }}", nix_string(&self.name), guest.unwrap_or_default())
    }

    /// Returns the VM's flake attribute path, for use in messages.
    pub(crate) fn attribute(&self) -> String {
        let attribute = nix_attribute(self.output.unwrap_or(FlakeOutput::Microvms).name(), &self.name);
        match &self.guest {
            Some(guest) => format!("{attribute}: {}", nix_attribute("microvm.vms", guest)),
            None => attribute,
        }
    }
}

/// The VMs that one Nix process lists.
#[derive(Debug, Clone, Copy)]
pub(super) enum Listing<'a> {
    All,
    /// Also lists the flake's `nixosConfigurations`.
    AllWithConfigurations,
    /// Finds these VMs in the flake's outputs.
    Named(&'a [Wanted]),
    /// Also lists the names of the others.
    NamedWithOthers(&'a [Wanted]),
}

fn list(wanted: &[Wanted]) -> String {
    format!("[ {} ]", wanted.iter().map(Wanted::nix).collect::<Vec<_>>().join(" "))
}

/// Returns the source of a Nix function that evaluates a batch.
pub(super) fn describing(batch: &[Wanted], adapter: Option<&str>) -> String {
    let adapter = adapter.map_or_default(|code| format!(" adapter = (\n{code}\n);"));
    format!("({EVALUATE}) {{ microvmNix = {CONVERT};{adapter} describe = true; ask = {}; }}", list(batch))
}

/// Returns the source of a Nix function that lists the names of VMs.
pub(super) fn naming(listing: Listing<'_>) -> String {
    let ask = match listing {
        Listing::All => "null".to_owned(),
        Listing::AllWithConfigurations => "null; withConfigurations = true".to_owned(),
        Listing::Named(wanted) => list(wanted),
        Listing::NamedWithOthers(wanted) => list(wanted) + "; withConfigurations = true",
    };
    format!("({EVALUATE}) {{ microvmNix = {CONVERT}; describe = false; ask = {ask}; }}")
}

/// Formats an attribute path such as `microvms.<name>`, quoting the name if needed.
fn nix_attribute(parent: &str, name: &str) -> String {
    let is_part = |byte: u8| byte.is_ascii_alphanumeric() || b"_-'".contains(&byte);
    let starts = |byte: &u8| byte.is_ascii_alphabetic() || *byte == b'_';
    if name.bytes().all(is_part) && name.as_bytes().first().is_some_and(starts) {
        format!("{parent}.{name}")
    } else {
        format!("{parent}.{}", nix_string(name))
    }
}
