//! Decides whether a guard applies to a request. Servers read paths in many ways, so a path is guarded if any of them
//! could take it for a guarded one, and exempt only if all of them agree.

use std::fmt::Write as _;

use blixard_model::path_set::{PathSet, is_below};

use super::traversal;
use crate::ingress::state::Guard;

pub(super) const ADMITTED: &str = "{ var(txn.admitted) -m found }";
const ADMIT: &str = "  http-request set-var(txn.admitted) bool(1)";
const RESET: &str = "  http-request unset-var(txn.admitted)";

/// What a browser sends before a request to another origin. It never has a body.
const PREFLIGHT: &str = "{ method OPTIONS } { req.hdr(origin) -m found } \
    { req.hdr(access-control-request-method) -m found } !{ req.hdr_val(content-length) gt 0 } \
    !{ req.hdr(transfer-encoding) -m found }";

/// A path that some server may decode to another one. It is guarded if a guarded path shares its exempt prefix.
const AMBIGUOUS: &str = r"{ path_reg -i '[^!-~]|[\\;]|[.][.]|%(?![2-9a-f][0-9a-f])|%(25|2e|2f|3b|5c|c0|c1|e0%80|f0%80|e2%80%a[456]|ef%b[89c])' }";

/// A character outside ASCII that case folding or Unicode normalisation may turn into letters, or drop: spaces and
/// marks of Latin-1, the dotted and dotless i, the long s, modifier letters, letterlike symbols, ligatures and wide forms.
const LOOKALIKE: &str =
    "%(c2|c3%9f|c4%b[0-3]|c5%bf|c7%[8b]|c[ab]|e1%b[4-6]|e1%ba%9e|e2%[89]|e3%8[0b-f]|ef|f0%9d|f0%9f%8)";

pub(super) fn is_total(guard: &Guard) -> bool {
    guard.domains.is_empty() && guard.paths == PathSet::all()
}

/// Rules that set `txn.admitted` exactly for the requests to which the guard does not apply. `index` tells the guards of a
/// backend apart.
pub(super) fn exemptions(guard: &Guard, index: usize) -> String {
    let mut rules = vec![RESET.to_owned()];
    if !guard.paths.contains("") {
        rules.push(format!("{ADMIT} if {{ path_beg / }} !{AMBIGUOUS}"));
    }
    for (prefix, is_guarded) in guard.paths.entries().filter(|(prefix, _)| !prefix.is_empty()) {
        rules.push(if is_guarded {
            format!("{RESET} if {{ path_reg -i '{}' }}", spellings(prefix))
        } else {
            format!("{ADMIT} if {{ path,concat(/) -m beg {prefix}/ }} {}", stays_exempt(&guard.paths, prefix))
        });
    }
    for domain in &guard.domains {
        let pattern = domain
            .as_str()
            .strip_prefix('*')
            .map_or_else(|| format!("str {domain}"), |suffix| format!("end {suffix}"));
        rules.push(format!("  acl domain{index} var(txn.host) -m {pattern}"));
    }
    if !guard.domains.is_empty() {
        rules.push(format!("{ADMIT} unless domain{index}"));
    }
    if guard.allow_preflight {
        rules.push(format!("{ADMIT} if {PREFLIGHT}"));
    }
    rules.join("\n") + "\n"
}

/// The condition under which a path that begins with an exempt prefix cannot mean a guarded one.
fn stays_exempt(paths: &PathSet, prefix: &str) -> String {
    let has_guarded_part = paths.entries().any(|(path, is_guarded)| is_guarded && is_below(path, prefix));
    if has_guarded_part { format!("!{AMBIGUOUS}") } else { traversal::stays_below_prefix() }
}

/// A pattern for a prefix in any case and encoding, with repeated slashes, with dots or spaces around its segments, or with
/// an extension. It also matches a path that follows the prefix up to a [`LOOKALIKE`]. HAProxy compiles only named groups.
fn spellings(prefix: &str) -> String {
    let mut pattern = format!("(?(DEFINE)(?<alike>{LOOKALIKE}))^");
    for byte in prefix.bytes() {
        let spelled = if byte == b'/' {
            "(?:[.+]|%20)*+/(?:/|%20)*+".to_owned()
        } else {
            format!(r"\x{byte:02x}|%{:02x}|%{:02x}", byte.to_ascii_lowercase(), byte.to_ascii_uppercase())
        };
        // Writing to a string cannot fail.
        let _ = write!(pattern, "(?:{spelled}|(?&alike)(*ACCEPT))");
    }
    pattern + "(?![-_a-z0-9])"
}
