//! Generates the Nix function that is applied to a flake's outputs.

use blixard_core::ports::nix::FlakeOutput;
use blixard_types::nix_string;

const EVALUATE: &str = include_str!("../evaluate.nix");

/// A Nix function that returns only the names of a flake's `nixosConfigurations`.
pub(super) const CONFIGURATIONS: &str = "outputs: builtins.attrNames (outputs.nixosConfigurations or { })";

/// A VM to evaluate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Wanted {
    /// The flake output in which to look for the VM's name. If `None`, it is looked for among all VMs that the flake
    /// provides.
    pub(super) output: Option<FlakeOutput>,
    pub(super) name: String,
    /// The VM's name in `microvm.vms`, if `name` is a microvm.nix host.
    pub(super) guest: Option<String>,
}

impl Wanted {
    /// Formats the VM as an element of a Nix list.
    pub(super) fn nix(&self) -> String {
        let output = self.output.map_or_else(|| "null".to_owned(), |output| nix_string(output.name()));
        let guest = self.guest.as_ref().map(|guest| format!(" guest = {};", nix_string(guest)));
        format!("{{ output = {output}; name = {};{} }}", nix_string(&self.name), guest.unwrap_or_default())
    }

    /// Returns the VM's flake attribute path, for use in messages.
    pub(super) fn attribute(&self) -> String {
        let attribute = nix_attribute(self.output.unwrap_or(FlakeOutput::Microvms).name(), &self.name);
        match &self.guest {
            Some(guest) => format!("{attribute}: {}", nix_attribute("microvm.vms", guest)),
            None => attribute,
        }
    }
}

/// The VMs that one Nix process evaluates.
#[derive(Debug, Clone, Copy)]
pub(super) enum Batch<'a> {
    /// At most this many of the flake's VMs. The process lists the others.
    First(usize),
    Named(&'a [Wanted]),
}

/// Returns the source of a Nix function that evaluates a batch.
pub(super) fn describing(batch: Batch<'_>) -> String {
    let arguments = match batch {
        Batch::First(count) => format!("ask = null; first = {count};"),
        Batch::Named(wanted) => {
            let wanted: Vec<String> = wanted.iter().map(Wanted::nix).collect();
            format!("ask = [ {} ];", wanted.join(" "))
        }
    };
    format!("({EVALUATE}) {{ describe = true; {arguments} }}")
}

/// Returns the source of a Nix function that lists the names of a flake's VMs.
pub(super) fn naming() -> String {
    format!("({EVALUATE}) {{ describe = false; ask = null; }}")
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
