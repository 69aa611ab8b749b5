//! Formats an error as one line.

use std::error::Error;
use std::fmt::Write as _;

/// An error and its causes, outermost first, separated by colons. For logs and for replies to other nodes.
pub fn chain(error: &(dyn Error + 'static)) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        // Writing to a `String` cannot fail.
        let _ = write!(text, ": {error}");
        cause = error.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::chain;

    #[derive(Debug, thiserror::Error)]
    #[error("cannot read the manifest")]
    struct Outer(#[source] std::fmt::Error);

    #[test]
    fn causes_follow_outer_error() {
        let text = chain(&Outer(std::fmt::Error));
        assert_eq!(text, format!("cannot read the manifest: {}", std::fmt::Error));
    }
}
