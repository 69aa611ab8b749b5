//! Keeps a bare word in `log.filter`, such as `verbose`, from silencing the daemon.

use tracing_subscriber::filter::LevelFilter;

use super::{Log, excerpt};

impl Log {
    /// Returns the log filter to use, and a warning if it differs from the configured one.
    pub(crate) fn effective_filter(&self) -> (String, Option<String>) {
        let directives = || self.filter.split(',').map(str::trim).filter(|directive| !directive.is_empty());
        let has_level = directives().any(|directive| directive.parse::<LevelFilter>().is_ok());
        // A bare word in the log filter is parsed as a module name. If the filter has no default level, the logs of all
        // other modules would be turned off.
        let Some(word) = directives().find(|directive| !has_level && !directive.contains(['=', '['])) else {
            return (self.filter.clone(), None);
        };
        let filter = format!("{},{}", Self::default().filter, self.filter);
        let warning = format!(
            "log.filter: `{}` is neither a level (error, warn, info, debug, trace) nor MODULE=LEVEL; using `{}`",
            excerpt::quote(word),
            excerpt::quote(&filter)
        );
        (filter, Some(warning))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bare_word_warns_and_keeps_default_level() {
        for (configured, used, warns) in [
            ("verbose", "info,openraft=error,verbose", true),
            ("info,blixard_host", "info,blixard_host", false),
            ("blixard_host=debug", "blixard_host=debug", false),
        ] {
            let (filter, warning) = Log { filter: configured.to_owned() }.effective_filter();
            assert_eq!((filter.as_str(), warning.is_some()), (used, warns), "{configured}");
        }
    }
}
