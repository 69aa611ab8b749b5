//! Restrictions on flake evaluation that a builder node has and a local `nix build` may not. Each has its own hint for
//! the user.

/// A restriction on the builder node that made a flake evaluation fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Restriction {
    /// The flake reads the output of a derivation, during evaluation, and the builder node forbids that.
    ImportFromDerivation,
    /// The flake calls a builtin fetcher, and the evaluation has no network.
    Network,
    /// The flake needs `--impure`.
    Purity,
}
