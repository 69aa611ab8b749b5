//! Computes the due times of schedules, with the time zone data that is built into this program.

use crate::time::UnixMillis;
use blixard_model::definition::Schedule;
use croner::parser::{CronParser, FixedTimeRule, Seconds, Year};
use croner::{Cron, CronError};
use jiff::tz::{TimeZone, TimeZoneDatabase};
use jiff::{Timestamp, ZonedDateTime};

/// Why a schedule is invalid.
#[derive(Debug, thiserror::Error)]
pub enum ScheduleError {
    #[error("schedule.cron: {0:?} is not a valid cron expression")]
    Cron(String, #[source] CronError),
    #[error("schedule.cron: {0:?} matches no date")]
    Never(String),
    #[error("schedule.timeZone: {0:?} is not a known time zone")]
    TimeZone(String),
}

/// A parsed schedule.
#[derive(Debug)]
pub struct DueTimes {
    cron: Cron,
    zone: TimeZone,
}

impl DueTimes {
    pub fn parse(Schedule { cron, time_zone }: &Schedule) -> Result<Self, ScheduleError> {
        // With `NoWildcard`, lists and ranges of hours also run once on the days of daylight saving changes.
        let parser = CronParser::builder()
            .seconds(Seconds::Disallowed)
            .year(Year::Disallowed)
            .fixed_time_rule(FixedTimeRule::NoWildcard)
            .build();
        let cron = parser.parse(cron).map_err(|error| ScheduleError::Cron(cron.clone(), error))?;
        let zone = TimeZoneDatabase::bundled().get(time_zone).ok().filter(|zone| !zone.is_unknown());
        Ok(Self { cron, zone: zone.ok_or_else(|| ScheduleError::TimeZone(time_zone.clone()))? })
    }

    /// Checks that a schedule is valid and has a due time after `now`.
    pub fn check(schedule: &Schedule, now: UnixMillis) -> Result<(), ScheduleError> {
        let next = Self::parse(schedule)?.after(now);
        next.map(drop).ok_or_else(|| ScheduleError::Never(schedule.cron.clone()))
    }

    /// The first due time after `time`.
    pub fn after(&self, time: UnixMillis) -> Option<UnixMillis> {
        unix_millis(&self.cron.find_next_occurrence(&self.zoned(time)?, false).ok()?)
    }

    /// The latest due time up to `now`, given that `first` has passed. This collapses missed due times into one.
    pub fn latest(&self, first: UnixMillis, now: UnixMillis) -> UnixMillis {
        let latest = self.zoned(now).and_then(|now| self.cron.find_previous_occurrence(&now, true).ok());
        latest.as_ref().and_then(unix_millis).filter(|latest| (first..=now).contains(latest)).unwrap_or(first)
    }

    fn zoned(&self, time: UnixMillis) -> Option<ZonedDateTime> {
        let timestamp = Timestamp::from_second(i64::try_from(time.0 / 1000).ok()?).ok()?;
        Some(ZonedDateTime::new(timestamp, self.zone.clone()))
    }
}

fn unix_millis(time: &ZonedDateTime) -> Option<UnixMillis> {
    u64::try_from(time.timestamp().as_second()).ok()?.checked_mul(1000).map(UnixMillis)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn schedule(cron: &str, time_zone: &str) -> Schedule {
        Schedule { cron: cron.to_owned(), time_zone: time_zone.to_owned() }
    }

    fn at(time: &str) -> UnixMillis {
        let timestamp: Timestamp = format!("2026-{time}:00Z").parse().unwrap();
        UnixMillis(u64::try_from(timestamp.as_second()).unwrap() * 1000)
    }

    /// Advances a fake clock in steps of 7 s, and returns the due times that a leader in Berlin fires.
    fn fired(cron: &str, from: &str, to: &str) -> Vec<UnixMillis> {
        let times = DueTimes::parse(&schedule(cron, "Europe/Berlin")).unwrap();
        let mut next = times.after(at(from)).unwrap();
        let mut fired = Vec::new();
        for now in (at(from).0..at(to).0).step_by(7000).map(UnixMillis) {
            if now >= next {
                let due = times.latest(next, now);
                fired.push(due);
                next = times.after(due).unwrap();
            }
        }
        fired
    }

    #[test]
    fn skipped_local_time_runs_once_after_the_gap() {
        let expected = ["03-28T01:30", "03-29T01:00", "03-30T00:30"];
        assert_eq!(fired("30 2 * * *", "03-28T00:00", "03-30T12:00"), expected.map(at));
    }

    #[test]
    fn repeated_local_time_runs_once() {
        let expected = ["10-24T00:30", "10-25T00:30", "10-26T01:30"];
        assert_eq!(fired("30 2 * * *", "10-24T00:00", "10-26T12:00"), expected.map(at));
        assert_eq!(
            fired("30 2,14 * * *", "10-25T00:00", "10-25T20:00"),
            ["10-25T00:30", "10-25T13:30"].map(at)
        );
    }

    #[test]
    fn hourly_schedule_runs_every_hour_across_both_changes() {
        for day in ["03-29", "10-25"] {
            let expected = ["00:15", "01:15", "02:15"].map(|time| at(&format!("{day}T{time}")));
            assert_eq!(fired("15 * * * *", &format!("{day}T00:00"), &format!("{day}T03:00")), expected);
        }
    }

    #[test]
    fn missed_due_times_collapse_into_the_latest() {
        let times = DueTimes::parse(&schedule("@daily", "UTC")).unwrap();
        assert_eq!(times.latest(at("01-02T00:00"), at("06-01T12:00")), at("06-01T00:00"));
    }

    #[test]
    fn invalid_schedule_names_its_key() {
        let error =
            |cron, zone| DueTimes::check(&schedule(cron, zone), at("01-01T00:00")).unwrap_err().to_string();
        for cron in ["61 * * * *", "* * * *", "* * * * * *", "@reboot", "daily", "*/0 * * * *", "0 0 31 2 *"]
        {
            assert!(error(cron, "UTC").starts_with("schedule.cron: "), "{cron}");
        }
        for zone in ["Europe/Atlantis", "Etc/Unknown", "+01:00"] {
            assert!(error("0 3 * * *", zone).starts_with("schedule.timeZone: "), "{zone}");
        }
    }
}
