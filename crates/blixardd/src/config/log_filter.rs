//! Repairs `log.filter`. A mistake in it must neither stop the daemon nor silence it.

use tracing_subscriber::filter::{Directive, LevelFilter};

use super::{Log, excerpt};

impl Log {
    /// Returns the filter to use, and a warning if it differs from the configured one.
    pub(crate) fn effective_filter(&self) -> (String, Option<String>) {
        let directives = self.filter.split(',').map(str::trim).filter(|one| !one.is_empty());
        let (valid, invalid): (Vec<_>, Vec<_>) = directives.partition(|one| one.parse::<Directive>().is_ok());
        let is_level = |one: &&str| one.parse::<LevelFilter>().is_ok();
        let has_level = valid.iter().any(is_level);
        // A bare word such as `verbose` is parsed as a module, and would turn off all other modules.
        let bare = valid.iter().find(|one| !has_level && !one.contains(['=', '[']));
        let Some(mistake) = invalid.first().or(bare) else { return (valid.join(","), None) };
        let default = Self::default().filter;
        let filter: Vec<_> =
            (!has_level).then_some(default.as_str()).into_iter().chain(valid.iter().copied()).collect();
        let filter = filter.join(",");
        let warning = format!(
            "log.filter: `{}` is neither a level (error, warn, info, debug, trace) nor MODULE=LEVEL; using `{}`",
            excerpt::quote(mistake),
            excerpt::quote(&filter)
        );
        (filter, Some(warning))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bad_filter_warns_and_keeps_default_level() {
        for (configured, used, warns) in [
            ("verbose", "info,openraft=error,verbose", true),
            ("a=b=c", "info,openraft=error", true),
            ("warn,a=b=c", "warn", true),
            ("info,blixard_host", "info,blixard_host", false),
            ("blixard_host=debug", "blixard_host=debug", false),
        ] {
            let (filter, warning) = Log { filter: configured.to_owned() }.effective_filter();
            assert_eq!((filter.as_str(), warning.is_some()), (used, warns), "{configured}");
        }
    }
}
