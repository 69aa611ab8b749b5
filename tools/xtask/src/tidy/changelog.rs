//! The changelog must always have an `Unreleased` section.

use super::{Finding, Text};

/// Checks `CHANGELOG.md`.
pub(super) fn check(text: &Text) -> Option<Finding> {
    let broken = text.path == "CHANGELOG.md" && !text.content.lines().any(|line| line == "## Unreleased");
    broken.then(|| Finding {
        file: text.path.clone(),
        rule: "changelog",
        reason: "the `## Unreleased` heading is missing; add it for the next change".to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changelog_requires_unreleased_heading() {
        let broken = |path: &str, content: &str| {
            check(&Text { path: path.to_owned(), content: content.to_owned() }).is_some()
        };
        assert!(broken("CHANGELOG.md", "# Changelog\n\n## 0.1.0\n"));
        assert!(!broken("CHANGELOG.md", "# Changelog\n\n## Unreleased\n"));
        assert!(!broken("README.md", ""));
    }
}
