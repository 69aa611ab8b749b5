//! Rules of the builder that a local `nix build` may not have. Each has its own hint.

/// A rule of the builder that made an evaluation fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Restriction {
    /// The flake reads the output of a derivation, and the builder forbids that.
    ImportFromDerivation,
    /// The flake calls a builtin fetcher, and the evaluation has no network.
    Network,
    /// The flake needs `--impure`.
    Purity,
}
