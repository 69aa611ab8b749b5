//! Sums an LCOV report per crate, without the tests' own lines.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;

const PERCENT_MIN: f64 = 90.0;
/// The rows that must reach the minimum without scenarios.
const REQUIRED: [&str; 4] = ["blixard-core", "blixard-convert", "blixard-model", TOTAL];
/// Names of files and directories that only tests compile.
const TEST_MODULES: [&str; 10] = [
    "tests",
    "operator_tests",
    "released_data",
    "fake",
    "fake_sysfs",
    "real_disk",
    "real_ip",
    "testing",
    "fixture",
    "test_hosts",
];
const TOTAL: &str = "total";

#[derive(Debug, Default, Clone, Copy)]
struct Lines {
    covered: u32,
    all: u32,
}

/// By crate, and in total.
#[derive(Debug, Default)]
pub(super) struct Coverage(BTreeMap<String, Lines>);

impl Coverage {
    pub(super) fn parse(lcov: &str, crates: &Path, read: impl Fn(&Path) -> String) -> Self {
        let mut coverage = Self::default();
        for (file, counts) in lcov.split("SF:").filter_map(|record| record.split_once('\n')) {
            let Ok(module) = Path::new(file.trim_end_matches(".rs")).strip_prefix(crates) else { continue };
            if module.iter().any(|part| TEST_MODULES.iter().any(|name| part == *name)) {
                continue;
            }
            let Some(name) = module.iter().next() else { continue };
            let last = shipped_lines(&read(Path::new(file)));
            let counts = counts.lines().filter_map(|line| line.strip_prefix("DA:")?.split_once(','));
            for (_, count) in counts.filter(|(line, _)| line.parse().is_ok_and(|line: usize| line <= last)) {
                for key in [name.display().to_string(), TOTAL.to_owned()] {
                    let lines = coverage.0.entry(key).or_default();
                    *lines = Lines { covered: lines.covered + u32::from(count != "0"), all: lines.all + 1 };
                }
            }
        }
        coverage
    }

    fn percent(&self, name: &str) -> f64 {
        self.0.get(name).map_or(0.0, |lines| f64::from(lines.covered) * 100.0 / f64::from(lines.all))
    }

    pub(super) fn table(&self, with_scenarios: Option<&Self>) -> String {
        let mut table =
            format!("{:<18} {:>6} {:>12} {:>16}\n", "crate", "lines", "Cargo tests", "with scenarios");
        for (name, lines) in &self.0 {
            let both =
                with_scenarios.map_or_else(|| "-".to_owned(), |both| format!("{:.1} %", both.percent(name)));
            let _ = writeln!(table, "{name:<18} {:>6} {:>10.1} % {both:>16}", lines.all, self.percent(name));
        }
        table
    }

    pub(super) fn check(&self) -> anyhow::Result<()> {
        let missed: Vec<_> = REQUIRED.into_iter().filter(|name| self.percent(name) < PERCENT_MIN).collect();
        anyhow::ensure!(missed.is_empty(), "the coverage is below {PERCENT_MIN} %: {}", missed.join(", "));
        Ok(())
    }
}

/// The number of lines before an inline test module, which clippy keeps at the end of its file.
fn shipped_lines(source: &str) -> usize {
    let lines: Vec<_> = source.lines().collect();
    let begins_tests = |pair: &[&str]| matches!(pair, ["#[cfg(test)]", next] if next.starts_with("mod ") && next.ends_with('{'));
    lines.windows(2).position(begins_tests).unwrap_or(lines.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_shipped_lines_count() {
        let lcov = "SF:/crates/blixard-core/src/a.rs\nDA:1,7\nDA:2,0\nDA:4,1\n\
                    SF:/crates/blixard-core/src/a/tests.rs\nDA:1,1\n\
                    SF:/crates/blixard-model/src/lib.rs\nDA:1,1\nDA:2,10\nSF:/tools/xtask/main.rs\nDA:1,0\n";
        let coverage = Coverage::parse(lcov, Path::new("/crates"), |_| {
            "a\nb\n#[cfg(test)]\nmod tests {\nc\n}".to_owned()
        });
        let table = coverage.table(None).split_whitespace().skip(6).collect::<Vec<_>>().join(" ");
        assert_eq!(table, "blixard-core 2 50.0 % - blixard-model 2 100.0 % - total 4 75.0 % -");
        let error = coverage.check().unwrap_err().to_string();
        assert!(error.ends_with(": blixard-core, blixard-convert, total"), "{error}");
    }
}
