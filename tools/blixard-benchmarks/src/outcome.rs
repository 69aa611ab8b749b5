//! Benchmark results: one row per metric, with the peer's value and a verdict. No I/O.

use std::fmt::Write as _;

use serde::Serialize;

/// The result of one benchmark.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(crate) struct Outcome {
    bench: String,
    /// How many times each side was measured.
    rounds: u32,
    rows: Vec<Row>,
}

/// Whether lower or higher values are better.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Better {
    Lower,
    Higher,
}

/// Per-round values of both sides. They are judged by the median of the per-round ratios.
#[derive(Debug, Clone)]
pub(crate) struct Rounds<'a> {
    pub(crate) metric: &'a str,
    pub(crate) unit: &'a str,
    /// Blixard's value and the peer's.
    pub(crate) pairs: Vec<(f64, f64)>,
    /// The required ratio to the peer.
    pub(crate) must: f64,
    /// The target ratio.
    pub(crate) goal: f64,
}

/// The required and the target ratio to the peer.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Ratio {
    pub(crate) must: f64,
    pub(crate) goal: f64,
}

/// A value that has a fixed limit and no peer.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Limit<'a> {
    pub(crate) metric: &'a str,
    pub(crate) unit: &'a str,
    pub(crate) ours: f64,
    /// The limit, in the value's unit.
    pub(crate) must: f64,
}

/// One metric with its verdict.
#[derive(Debug, Clone, PartialEq, Serialize)]
struct Row {
    metric: String,
    unit: String,
    ours: f64,
    /// `None` for a value with a fixed limit.
    peer: Option<f64>,
    /// The median of the per-round `ours / peer`. `None` without a peer, or if the ratio is not finite.
    ratio: Option<f64>,
    /// Applies to the ratio, or to the value itself if there is no peer.
    must: f64,
    goal: f64,
    better: Better,
    /// Whether the result is at least as good as `must`.
    pass: bool,
    /// The row has no limit, so it cannot fail.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    information: bool,
}

impl Outcome {
    pub(crate) fn new(bench: &str, rounds: u32) -> Self {
        Self { bench: bench.to_owned(), rounds, rows: Vec::new() }
    }

    /// Adds a comparison with the peer in which lower is better.
    pub(crate) fn add_rounds(&mut self, metric: &str, unit: &str, pairs: Vec<(f64, f64)>, ratio: Ratio) {
        self.add_figures(&Rounds { metric, unit, pairs, must: ratio.must, goal: ratio.goal }, Better::Lower);
    }

    /// Adds a comparison with the peer.
    pub(crate) fn add_figures(&mut self, rounds: &Rounds<'_>, better: Better) {
        let Rounds { metric, unit, pairs, must, goal } = rounds;
        let of = |figure: fn(&(f64, f64)) -> f64| median(pairs.iter().map(figure).collect());
        let ratio = of(|(ours, peer)| ours / peer).filter(|ratio| ratio.is_finite());
        self.rows.push(Row {
            metric: (*metric).to_owned(),
            unit: (*unit).to_owned(),
            ours: of(|pair| pair.0).unwrap_or(f64::NAN),
            peer: of(|pair| pair.1),
            ratio,
            must: *must,
            goal: *goal,
            better,
            pass: ratio.is_some_and(|ratio| better.reaches(ratio, *must)),
            information: better.is_no_limit(*must),
        });
    }

    /// Adds a value that has a fixed limit.
    pub(crate) fn add_limit(&mut self, limit: &Limit<'_>, better: Better) {
        self.add_aim(limit, limit.must, better);
    }

    /// Like [`Self::add_limit`], with a separate goal.
    pub(crate) fn add_aim(&mut self, limit: &Limit<'_>, goal: f64, better: Better) {
        let Limit { metric, unit, ours, must } = *limit;
        let (metric, unit, pass) = (metric.to_owned(), unit.to_owned(), better.reaches(ours, must));
        self.rows.push(Row {
            metric,
            unit,
            ours,
            peer: None,
            ratio: None,
            must,
            goal,
            better,
            pass,
            information: better.is_no_limit(must),
        });
    }

    /// Returns whether there is at least one metric and all metrics pass.
    pub(crate) fn passes(&self) -> bool {
        !self.rows.is_empty() && self.rows.iter().all(|row| row.pass)
    }

    /// Formats the rows as a table.
    pub(crate) fn table(&self) -> String {
        let mut table = format!("{} ({} rounds)\n", self.bench, self.rounds);
        for row in &self.rows {
            let ratio = row.ratio.map_or_else(|| "-".to_owned(), |ratio| format!("{ratio:.2}"));
            let verdict = if row.information && row.pass {
                "(information)".to_owned()
            } else {
                format!("(must {}, goal {})  {}", row.must, row.goal, if row.pass { "pass" } else { "FAIL" })
            };
            // Writing to a `String` cannot fail.
            let peer = row.peer.map_or_else(|| "-".to_owned(), |peer| format!("{peer:.2}"));
            let _ = writeln!(
                table,
                "{:<32} ours {:>10.2} {unit}  peer {peer:>10} {unit}  ratio {ratio} {verdict}",
                row.metric,
                row.ours,
                unit = row.unit,
            );
        }
        table
    }
}

impl Better {
    fn is_no_limit(self, must: f64) -> bool {
        self.reaches(0.0, must) && self.reaches(NO_LIMIT, must)
    }

    /// Returns whether a value is at least as good as `must`. NaN never is.
    fn reaches(self, figure: f64, must: f64) -> bool {
        match self {
            Self::Lower => figure <= must,
            Self::Higher => figure >= must,
        }
    }
}

/// The limit of a value that is only reported.
pub(crate) const NO_LIMIT: f64 = f64::INFINITY;

/// Measures Blixard and its peer once per round. Blixard goes first in every other round.
pub(crate) fn alternate<T>(
    rounds: u32,
    mut ours: impl FnMut() -> anyhow::Result<T>,
    mut peer: impl FnMut() -> anyhow::Result<T>,
) -> anyhow::Result<Vec<(T, T)>> {
    let round = |number: u32| {
        let first = (number % 2 == 1).then(&mut peer).transpose()?;
        Ok((ours()?, first.map_or_else(&mut peer, Ok)?))
    };
    (0..rounds).map(round).collect()
}

/// Returns the median: for an even count, the mean of the two middle values.
pub(crate) fn median(mut figures: Vec<f64>) -> Option<f64> {
    figures.sort_by(f64::total_cmp);
    let middle = figures.len() / 2;
    let upper = *figures.get(middle)?;
    let lower = if figures.len().is_multiple_of(2) { *figures.get(middle - 1)? } else { upper };
    Some(f64::midpoint(lower, upper))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcome(pairs: &[(f64, f64)]) -> Outcome {
        let mut outcome = Outcome::new("copy", 5);
        let pairs = pairs.to_vec();
        outcome.add_rounds("time", "s", pairs, Ratio { must: 1.25, goal: 1.0 });
        outcome
    }

    fn limited(ours: f64, better: Better) -> Outcome {
        let mut outcome = Outcome::new("memory", 1);
        outcome.add_limit(&Limit { metric: "RSS", unit: "MB", ours, must: 60.0 }, better);
        outcome
    }

    #[test]
    fn time_passes_when_ratio_is_low_enough() {
        assert!(outcome(&[(2.5, 2.0)]).passes());
        assert!(!outcome(&[(2.6, 2.0)]).passes());
    }

    #[test]
    fn throughput_passes_when_ratio_is_high_enough() {
        let judged = |ours| {
            let mut outcome = Outcome::new("writes", 1);
            let pairs = vec![(ours, 2.0)];
            let rounds = Rounds { metric: "writes", unit: "1/s", pairs, must: 1.5, goal: 2.2 };
            outcome.add_figures(&rounds, Better::Higher);
            outcome.passes()
        };
        assert!(judged(3.0));
        assert!(!judged(2.9));
    }

    #[test]
    fn rounds_are_judged_by_median_ratio() {
        // A slow minute on the machine affects only one round, whichever side it hits.
        assert!(outcome(&[(1.0, 1.0), (90.0, 1.0), (100.0, 100.0)]).passes());
        assert!(!outcome(&[(2.0, 1.0), (2.0, 1.0), (1.0, 90.0)]).passes());
        assert!(!outcome(&[(1.0, 1.0), (2.0, 1.0)]).passes(), "the median of 1 and 2 is 1.5");
    }

    #[test]
    fn limited_value_passes_within_its_limit() {
        assert!(limited(60.0, Better::Lower).passes());
        assert!(!limited(60.1, Better::Lower).passes());
        assert!(limited(60.0, Better::Higher).passes());
        assert!(!limited(59.9, Better::Higher).passes());
        assert!(!limited(f64::NAN, Better::Lower).passes());
    }

    #[test]
    fn missing_or_invalid_measurements_fail() {
        assert!(!Outcome::new("copy", 5).passes());
        assert!(!outcome(&[]).passes());
        assert!(!outcome(&[(1.0, 0.0)]).passes());
        assert!(!outcome(&[(f64::NAN, 1.0)]).passes());
    }

    #[test]
    fn result_serializes_as_one_json_line() {
        let mut both = outcome(&[(1.0, 2.0)]);
        both.rows.extend(limited(30.0, Better::Lower).rows);
        assert_eq!(
            serde_json::to_string(&both).unwrap(),
            concat!(
                r#"{"bench":"copy","rounds":5,"rows":[{"metric":"time","unit":"s","ours":1.0,"peer":2.0,"ratio":0.5,"#,
                r#""must":1.25,"goal":1.0,"better":"lower","pass":true},{"metric":"RSS","unit":"MB","ours":30.0,"#,
                r#""peer":null,"ratio":null,"must":60.0,"goal":60.0,"better":"lower","pass":true}]}"#
            )
        );
    }

    #[test]
    fn row_that_cannot_fail_is_information() {
        for (must, better, end) in [
            (0.0, Better::Higher, "(information)\n"),
            (NO_LIMIT, Better::Lower, "(information)\n"),
            (0.0, Better::Lower, "pass\n"),
        ] {
            let mut outcome = Outcome::new("", 1);
            outcome.add_limit(&Limit { metric: "", unit: "", ours: 0.0, must }, better);
            assert!(outcome.table().ends_with(end), "{}", outcome.table());
        }
    }

    #[test]
    fn table_marks_failing_rows() {
        assert!(outcome(&[(9.0, 2.0)]).table().contains("ratio 4.50 (must 1.25, goal 1)  FAIL"));
    }
}
