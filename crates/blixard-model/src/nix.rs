//! Nix string literals and derivation names.

/// Quotes text as a Nix string literal. Every `$` is escaped, which is more than necessary but always correct. A
/// carriage return is escaped because Nix would read it as a newline.
pub fn nix_string(text: &str) -> String {
    let mut literal = String::with_capacity(text.len() + 2);
    literal.push('"');
    for character in text.chars() {
        match character {
            '"' | '\\' | '$' => literal.extend(['\\', character]),
            '\n' => literal.push_str("\\n"),
            '\r' => literal.push_str("\\r"),
            '\t' => literal.push_str("\\t"),
            _ => literal.push(character),
        }
    }
    literal.push('"');
    literal
}

/// `/nix/store/<hash>-web.drv` → `web`.
pub fn derivation_name(drv: &str) -> &str {
    let basename = drv.rsplit('/').next().unwrap_or(drv);
    let name = basename.split_once('-').map_or(basename, |(_, name)| name);
    name.trim_suffix(".drv")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn string_literals_cannot_inject_code() {
        assert_eq!(nix_string("web"), r#""web""#);
        assert_eq!(nix_string(r#"a"; builtins.abort ""#), r#""a\"; builtins.abort \"""#);
        assert_eq!(nix_string("${evil}"), r#""\${evil}""#);
        assert_eq!(nix_string("$${x} \\${y}"), r#""\$\${x} \\\${y}""#);
        assert_eq!(nix_string("a\r\nb\tc"), r#""a\r\nb\tc""#);
    }

    #[test]
    fn derivation_name_strips_hash_and_suffix() {
        let drv = "/nix/store/7rjj2w2qgyxk6kf8w4ccvg0dfhhrsfzm-microvm-run.drv";
        assert_eq!(derivation_name(drv), "microvm-run");
        assert_eq!(derivation_name("plain"), "plain");
    }
}
