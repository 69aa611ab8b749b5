//! Parses flake references: `REF`, `REF#NAME`, `REF#microvms.NAME`, `REF#nixosConfigurations.NAME`.
//!
//! Only the fragment is validated here. Nix validates `REF`.

use std::str::FromStr;

use blixard_model::{NAME_RULE, NameError, VmName};

/// A flake, and the VMs selected from it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FlakeReference {
    /// The reference without its fragment.
    pub(crate) flake: String,
    pub(crate) selection: Selection,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Selection {
    All,
    /// An attribute of `microvms`, or a guest that `blixard.microvmNix` lists.
    One(String),
    /// `nixosConfigurations.NAME` or `nixosConfigurations.HOST.NAME`, a guest of microvm.nix.
    Configuration(String),
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ReferenceError {
    #[error(
        "`#{0}` is not a VM: expected `#NAME`, `#microvms.NAME` or `#nixosConfigurations.NAME`; a VM name {NAME_RULE}"
    )]
    Fragment(String),
    #[error(
        "a flake reference cannot begin with `-`, and options are not passed on to Nix. The builder evaluates in pure mode; `--override-input` and `--show-trace` are options of `blixard deploy` itself"
    )]
    Option,
    #[error("{0}")]
    Name(NameError),
}

impl FromStr for FlakeReference {
    type Err = ReferenceError;

    fn from_str(text: &str) -> Result<Self, ReferenceError> {
        if text.starts_with('-') {
            return Err(ReferenceError::Option);
        }
        let (flake, fragment) = text.split_once('#').unwrap_or((text, ""));
        // As in Nix, `#hello` means `.#hello`.
        let flake = if flake.is_empty() { "." } else { flake };
        Ok(Self { flake: flake.to_owned(), selection: selection(fragment)? })
    }
}

fn selection(fragment: &str) -> Result<Selection, ReferenceError> {
    let (name, selected): (_, fn(String) -> Selection) = match fragment.split_once('.') {
        None if matches!(fragment, "" | "microvms") => return Ok(Selection::All),
        None => (fragment, Selection::One),
        Some(("microvms", name)) => (name, Selection::One),
        Some(("nixosConfigurations", path)) if path.split('.').count() == 2 => {
            path.split('.')
                .try_for_each(|name| VmName::of_configuration(name).map(drop))
                .map_err(ReferenceError::Name)?;
            return Ok(Selection::Configuration(path.to_owned()));
        }
        Some(("nixosConfigurations", name)) => (name, Selection::Configuration),
        Some(_) => return Err(ReferenceError::Fragment(fragment.to_owned())),
    };
    if name.contains(['.', '"', '^', '#']) {
        return Err(ReferenceError::Fragment(fragment.to_owned()));
    }
    let vm = if fragment.starts_with("microvms.") { name.parse() } else { VmName::of_configuration(name) };
    vm.map_err(ReferenceError::Name)?;
    Ok(selected(name.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(text: &str, flake: &str, one: Option<&str>) {
        let selection = one.map_or(Selection::All, |name| Selection::One(name.to_owned()));
        assert_eq!(text.parse(), Ok(FlakeReference { flake: flake.to_owned(), selection }), "{text}");
    }

    #[test]
    fn fragment_selects_one_vm() {
        check(".", ".", None);
        check("", ".", None);
        check("#", ".", None);
        check(".#", ".", None);
        check(".#microvms", ".", None);
        check("#hello", ".", Some("hello"));
        check(".#hello", ".", Some("hello"));
        check(".#microvms.hello", ".", Some("hello"));
        check(".?dir=vms#hello", ".?dir=vms", Some("hello"));
        check("github:owner/infra/main#web-1", "github:owner/infra/main", Some("web-1"));
    }

    #[test]
    fn nix_option_is_not_flake_reference() {
        assert_eq!("--impure".parse::<FlakeReference>(), Err(ReferenceError::Option));
        check("./-x", "./-x", None);
    }

    #[test]
    fn configuration_is_selected_by_full_path() {
        let reference: FlakeReference = ".#nixosConfigurations.Web-x86_64".parse().unwrap();
        assert_eq!(reference.selection, Selection::Configuration("Web-x86_64".to_owned()));
    }

    #[test]
    fn listed_configuration_is_selected_by_its_own_name() {
        check(".#web-x86_64", ".", Some("web-x86_64"));
    }

    #[test]
    fn invalid_fragment_error_lists_valid_forms() {
        let refused = |text: &str| text.parse::<FlakeReference>().unwrap_err().to_string();
        insta::assert_snapshot!(refused(".#packages.x"), @"`#packages.x` is not a VM: expected `#NAME`, `#microvms.NAME` or `#nixosConfigurations.NAME`; a VM name must be lower-case letters, digits and `-`, beginning and ending with a letter or digit");
        insta::assert_snapshot!(refused(".#microvms.a.b"), @"`#microvms.a.b` is not a VM: expected `#NAME`, `#microvms.NAME` or `#nixosConfigurations.NAME`; a VM name must be lower-case letters, digits and `-`, beginning and ending with a letter or digit");
        insta::assert_snapshot!(refused(".#microvms.\"a\""), @r#"`#microvms."a"` is not a VM: expected `#NAME`, `#microvms.NAME` or `#nixosConfigurations.NAME`; a VM name must be lower-case letters, digits and `-`, beginning and ending with a letter or digit"#);
        insta::assert_snapshot!(refused(".#microvms."), @"the VM name is empty; it must be lower-case letters, digits and `-`, beginning and ending with a letter or digit");
        insta::assert_snapshot!(refused(".#nixosConfigurations."), @"the VM name is empty; it must be lower-case letters, digits and `-`, beginning and ending with a letter or digit");
        insta::assert_snapshot!(refused(".#microvms.Web"), @r#"the VM name "Web" must be lower-case letters, digits and `-`, beginning and ending with a letter or digit"#);
        insta::assert_snapshot!(refused(".#a#b"), @"`#a#b` is not a VM: expected `#NAME`, `#microvms.NAME` or `#nixosConfigurations.NAME`; a VM name must be lower-case letters, digits and `-`, beginning and ending with a letter or digit");
    }
}
