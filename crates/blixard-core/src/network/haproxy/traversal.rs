//! Recognises the paths that stay below their prefix on every server, because no segment can be read as `..`.

/// Named parts of a percent-encoded path. HAProxy compiles only named groups.
const TOKENS: [(&str, &str); 7] = [
    // A server may decode twice, or normalise wide forms first.
    ("percent", "%25|%ef%bc%85|%ef%b9%aa"),
    // Characters that Unicode normalisation turns into one or more dots.
    ("ellipsis", "%e2%80%a[456]|%ef%b8%(?:99|b0)|%ef%b9%92|%ef%bc%8e"),
    ("dot", "[.]|%2e|(?&ellipsis)"),
    ("space", "[+]|%20"),
    // A character outside ASCII that no server drops or takes for punctuation.
    ("letter", "%(?:c[3-9a-f]|d.|e[014-9a-d]%[89ab].|e3%(?!80)[89ab].|f0%9f%[89ab].)%[89ab]."),
    // Any other byte outside ASCII, or a second encoding. It may become a slash, or vanish.
    ("unknown", "(?!(?&dot)|(?&letter))(?:(?&percent)[0-9a-f]{2}|%[89a-f].)"),
    // Anything that may become a digit of a second encoding.
    (
        "digit",
        "[0-9a-fu]|%(?:3[0-9]|[46][1-6]|[57]5|c2%b.|(?:e2%(?:8[1-5]|9[1-3])|ef%bd|f0%9d%..)%..|ef%bc%[9ab].)",
    ),
];

/// Raw bytes outside ASCII, control characters, invalid escapes and overlong UTF-8.
const MALFORMED: &str = "[^!-~]|%(?![2-9a-f][0-9a-f])|%(?:c[01]|e0%80|f0%80)";

/// An escape from which a second decoding may make a dot.
const HIDDEN_DOT: &str =
    "(?&percent)(?:2[5e]|(?:c[01]|e[02f]|f0)(?&percent)|u(?&digit){4}|(?![0-9a-fu]{2})(?&digit){2})";

const SEGMENT_START: &str = r"(?:[/\\]|%2f|%5c|(?&unknown))(?&space)*+";
const TWO_DOTS: &str = "(?:(?=(?&ellipsis))|(?&dot)(?:(?&space)|(?&unknown))*+)(?&dot)";
/// Only a part of a name keeps the dots from ending their segment.
const SEGMENT_END: &str = "(?:(?&dot)|(?&space))*+(?![-_a-z0-9]|(?&letter))";

/// A condition for HAProxy. The pattern matches the safe paths, so a path that exceeds a limit of the matcher is not one.
pub(super) fn stays_below_prefix() -> String {
    let tokens = TOKENS.map(|(name, pattern)| format!("(?<{name}>{pattern})")).concat();
    let escape = format!("{MALFORMED}|{HIDDEN_DOT}|{SEGMENT_START}{TWO_DOTS}{SEGMENT_END}");
    format!("{{ path_reg -i '(?(DEFINE){tokens})^(?:(?!{escape})(?:(?&letter)|(?&dot)|.))*+$' }}")
}
