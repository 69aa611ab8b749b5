//! Line charts of resource use, as SVG.

use blixard_api::v1::UsageSample;
use blixard_api::view::size;
use maud::{Markup, html};

use super::format;

/// The size of the drawing, which CSS stretches.
const WIDTH: u64 = 1000;
const HEIGHT: u64 = 200;

type Value = fn(&UsageSample) -> Option<u64>;

struct Chart<'a> {
    title: &'a str,
    series: &'a [(&'a str, Value)],
    unit: fn(u64) -> String,
    /// The least value at the top edge, so that the noise of an idle VM stays flat.
    least_top: u64,
}

#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "the cast saturates")]
fn millicores(sample: &UsageSample) -> Option<u64> {
    sample.cpu_cores.map(|cores| (cores * 1000.0) as u64)
}

/// The charts of CPU, memory, network and disk.
pub(crate) fn usage(samples: &[UsageSample], memory_mib: u64) -> Markup {
    let rate = |bytes| size(bytes) + "/s";
    let charts = [
        Chart {
            title: "CPU",
            series: &[("", millicores)],
            unit: |milli| format!("{}.{:02} cores", milli / 1000, milli % 1000 / 10),
            least_top: 250,
        },
        Chart {
            title: "Memory",
            series: &[
                ("host", |sample| sample.memory_bytes),
                ("guest", |sample| sample.guest_memory_used_bytes),
            ],
            unit: size,
            least_top: memory_mib.saturating_mul(1 << 20),
        },
        Chart {
            title: "Network",
            series: &[
                ("in", |sample| sample.network_received_bytes_per_second),
                ("out", |sample| sample.network_sent_bytes_per_second),
            ],
            unit: rate,
            least_top: 1024,
        },
        Chart {
            title: "Disk",
            series: &[
                ("read", |sample| sample.disk_read_bytes_per_second),
                ("write", |sample| sample.disk_written_bytes_per_second),
            ],
            unit: rate,
            least_top: 1024,
        },
    ];
    html! { .charts { @for chart in &charts { (chart.draw(samples)) } } }
}

impl Chart<'_> {
    fn draw(&self, samples: &[UsageSample]) -> Markup {
        let peak = self.series.iter().flat_map(|(_, value)| samples.iter().filter_map(value)).max();
        let least = self.least_top.max(1);
        let top = peak
            .unwrap_or(0)
            .div_ceil(least)
            .checked_next_power_of_two()
            .unwrap_or(u64::MAX)
            .saturating_mul(least);
        html! {
            figure.card.chart {
                figcaption {
                    h3 { (self.title) }
                    @for (index, (name, value)) in self.series.iter().enumerate() {
                        @if let Some(latest) = samples.last().and_then(value) {
                            span.legend.second[index == 1] { span.muted { (name) } " " ((self.unit)(latest)) }
                        }
                    }
                }
                @if let Some(peak) = peak {
                    .axis { ((self.unit)(top)) }
                    svg viewBox={ "0 0 " (WIDTH) " " (HEIGHT) } preserveAspectRatio="none" role="img"
                        aria-label={ (self.title) " peaked at " ((self.unit)(peak)) } {
                        path.grid d={ @for y in [0, HEIGHT / 2, HEIGHT] { "M0 " (y) "H" (WIDTH) } } {}
                        @for (index, &(_, value)) in self.series.iter().enumerate() {
                            g.second[index == 1] { (lines(samples, value, top)) }
                        }
                    }
                    .axis { @for edge in samples.first().into_iter().chain(samples.last()) { (format::time(edge.at_ms)) } }
                } @else {
                    p.muted { "Not measured for this VM" }
                }
            }
        }
    }
}

/// One line for each run of samples that have the value.
fn lines(samples: &[UsageSample], value: Value, top: u64) -> Markup {
    let [start, end] = [samples.first(), samples.last()].map(|edge| edge.map_or(0, |sample| sample.at_ms));
    let scale = |part: u64, whole: u64, size: u64| (part.saturating_mul(size) / whole.max(1)).min(size);
    let x =
        |sample: &UsageSample| scale(sample.at_ms.saturating_sub(start), end.saturating_sub(start), WIDTH);
    let point = |sample| format!("{},{}", x(sample), HEIGHT - scale(value(sample).unwrap_or(0), top, HEIGHT));
    html! {
        @for run in samples.split(|sample| value(sample).is_none()) {
            @if let Some(first) = run.first() {
                @let points = run.iter().map(point).collect::<Vec<_>>().join(" ");
                path.area d={ "M" (points) "V" (HEIGHT) "H" (x(first)) "z" } {}
                path.line d={ "M" (points) "h0" } {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_value_leaves_a_gap_in_a_scaled_line() {
        let samples = [(0, Some(0)), (10, Some(1 << 20)), (20, None), (40, Some(2 << 20))]
            .map(|(at_ms, memory_bytes)| UsageSample { at_ms, memory_bytes, ..UsageSample::default() });
        let charts = usage(&samples, 1).0;
        assert!(charts.contains("M0,200 250,100h0") && charts.contains("M1000,0h0"), "{charts}");
        assert_eq!(charts.matches("Not measured").count(), 3);
    }
}
