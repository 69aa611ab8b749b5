//! Merges the flake references of a command line into one deployment.

use crate::error::{Failure, Result};
use crate::flake::{FlakeReference, Selection};

/// One flake and its selected VMs. If both lists are empty, the whole flake is deployed.
#[derive(Debug, Default)]
pub(super) struct Selected {
    pub(super) flake: String,
    pub(super) attributes: Vec<String>,
    pub(super) configurations: Vec<String>,
}

impl Selected {
    pub(super) fn merge(references: &[FlakeReference]) -> Result<Self> {
        let flake = references.first().map_or(".", |first| &first.flake);
        let mut selected = Self { flake: flake.to_owned(), ..Self::default() };
        for reference in references {
            if reference.flake != flake {
                let other = &reference.flake;
                return Err(usage(format!("cannot deploy two flakes at once: {flake} and {other}")));
            }
            let (names, name) = match &reference.selection {
                Selection::All if references.len() == 1 => continue,
                Selection::All => {
                    return Err(usage(format!("cannot combine all of {flake} with other references")));
                }
                Selection::One(name) => (&mut selected.attributes, name.clone()),
                Selection::Configuration(name) => (&mut selected.configurations, name.clone()),
            };
            if !names.contains(&name) {
                names.push(name);
            }
        }
        Ok(selected)
    }

    pub(super) fn with_stopped(mut self, includes: bool) -> Result<Self> {
        if includes && self.configurations.is_empty() {
            let hint =
                "name it, as in `.#nixosConfigurations.HOST`, or list \"HOST.*\" in `blixard.microvmNix`";
            return Err(Failure::usage("--include-stopped needs a host of microvm.nix").hint(hint));
        }
        for host in self.configurations.iter_mut().filter(|name| includes && !name.contains('.')) {
            host.push_str(".*");
        }
        Ok(self)
    }
}

fn usage(message: String) -> Failure {
    Failure::usage(message).hint("run `blixard deploy` once for each")
}
