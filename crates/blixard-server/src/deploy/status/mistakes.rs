//! Hints for common mistakes in a VM's module, which Nix reports in its own terms.

/// The arguments that every guest's module can take.
const MODULE_ARGUMENTS: [&str; 5] = ["pkgs", "lib", "config", "modulesPath", "blixard"];
/// The usual arguments of a flake's `outputs`, which a module gets only through `specialArgs`.
const FLAKE_ARGUMENTS: [&str; 3] = ["self", "inputs", "nixpkgs"];
/// The date of the oldest revision that docs/manual/plain-microvm-nix.md names.
const OLDEST_MICROVM_NIX: &str = "2026-06-13";

/// The fix for an evaluation's error, if the error is a known one.
pub(crate) fn hint(message: &str) -> Option<String> {
    let is_undefined = |name: &&str| message.contains(&format!("undefined variable '{name}'"));
    let is_not_passed = |name: &&str| message.contains(&format!("attribute '{name}' missing"));
    if let Some(name) = MODULE_ARGUMENTS.into_iter().find(is_undefined) {
        return Some(format!(
            "a module names what it uses in its first line; begin it with `{{ {name}, ... }}:`, or add `{name}` to that line"
        ));
    }
    if let Some(name) = FLAKE_ARGUMENTS.into_iter().find(|name| is_undefined(name) || is_not_passed(name)) {
        return Some(format!(
            "to use `{name}` in a VM's file, pass it with `mkMicrovms {{ specialArgs = {{ inherit {name}; }}; }}`, and begin the file with `{{ {name}, ... }}:`"
        ));
    }
    if message.contains("option `microvm.") && message.contains("is already declared") {
        return Some(
            "the guest imports two copies of microvm.nix; add `inputs.blixard.inputs.microvm.follows = \"microvm\";` to flake.nix, with the name of your own input in the quotes"
                .to_owned(),
        );
    }
    if message.contains("option `microvm.")
        && message.contains("does not exist")
        && message.contains("/modules/guest")
    {
        return Some(format!(
            "the guest module needs microvm.nix of {OLDEST_MICROVM_NIX} or later; run `nix flake update microvm`"
        ));
    }
    if message.contains("option `blixard.profiles' does not exist") {
        return Some(
            "a profile's options exist only with its import, such as `imports = [ blixard.vmProfiles.database ];`"
                .to_owned(),
        );
    }
    (message.contains("option `blixard.vm.ports") && message.contains("is not of type")).then(|| {
        "each port has a name and two numbers, as in `blixard.vm.ports.http = { port = 80; publish = 8080; };`"
            .to_owned()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_errors_get_their_fix() {
        for (message, fix) in [
            ("undefined variable 'pkgs'", "`{ pkgs, ... }:`"),
            ("undefined variable 'blixard'", "`{ blixard, ... }:`"),
            ("attribute 'self' missing", "specialArgs = { inherit self; }"),
            ("undefined variable 'inputs'", "specialArgs = { inherit inputs; }"),
            (
                "The option `microvm.guest.enable' in `a.nix' is already declared in `b.nix'.",
                "microvm.follows",
            ),
            (
                "The option `microvm.balloon' does not exist. Definition values:\n- In `/s/modules/guest/memory.nix'",
                "nix flake update microvm",
            ),
            ("The option `blixard.profiles' does not exist.", "imports = ["),
            ("A definition for option `blixard.vm.ports' is not of type `attribute set'", "publish = 8080"),
        ] {
            assert!(hint(message).is_some_and(|hint| hint.contains(fix)), "{message}");
        }
        assert_eq!(hint("undefined variable 'pkg'"), None);
    }
}
