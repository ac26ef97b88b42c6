//! Calendar arithmetic for daily and monthly limit windows.
//!
//! See "When a window ends" in semantics.md. Days are counted from 1970-01-01 in the Gregorian
//! calendar, and can be negative in time zones west of Greenwich.

use crate::format::LimitWindow;
use crate::kernel::rows::{Zone, OFFSET_BIAS_S};

const SECOND_NS: i128 = 1_000_000_000;
const DAY_NS: i128 = 86_400 * SECOND_NS;

/// Days from 0000-03-01 to 1970-01-01. Years start in March to put leap days last.
const EPOCH_DAYS: i64 = 719_468;
const ERA_DAYS: i64 = 146_097;
const CENTURY_DAYS: i64 = 36_524;
const LEAP_CYCLE_DAYS: i64 = 1_461;
const YEAR_DAYS: i64 = 365;
/// February's zero-based month number in a year that starts in March.
const FEBRUARY: i64 = 11;

/// Returns when the day or month that contains `t` ends, in `zone` or in UTC.
///
/// Saturates at `u64::MAX`. Returns `None` if the zone's table does not cover that time.
pub fn window_end_ns(window: LimitWindow, t: u64, zone: Option<&Zone>) -> Option<u64> {
    let Some(zone) = zone else {
        let end = i128::from(next_date(window, day_of(i128::from(t)))) * DAY_NS;
        return Some(u64::try_from(end).unwrap_or(u64::MAX));
    };
    let mut date = None;
    let mut start = zone.from_ns;
    let mut offset = zone.first_offset;
    let mut rest = zone.transitions.iter();
    loop {
        let next = rest.next();
        let end = next.map_or(zone.horizon_ns, |&(at, _)| at);
        let offset_ns = (i128::from(offset) - i128::from(OFFSET_BIAS_S)) * SECOND_NS;
        if date.is_none() && (start..end).contains(&t) {
            date = Some(next_date(window, day_of(i128::from(t) + offset_ns)));
        }
        if let Some(date) = date {
            // If clocks jump forward over midnight, the new day starts at the transition.
            let begins = (i128::from(date) * DAY_NS - offset_ns).max(i128::from(start));
            if begins < i128::from(end) {
                return u64::try_from(begins).ok();
            }
        }
        let &(at, next_offset) = next?;
        (start, offset) = (at, next_offset);
    }
}

/// Returns the number of whole days since the Unix epoch.
fn day_of(instant_ns: i128) -> i64 {
    // The cast is safe: a timestamp has 64 bits, so its day number has fewer.
    instant_ns.div_euclid(DAY_NS) as i64
}

/// Returns the first day of the next daily or monthly window.
fn next_date(which: LimitWindow, day: i64) -> i64 {
    if which == LimitWindow::Day {
        day + 1
    } else {
        first_of_next_month(day)
    }
}

fn first_of_next_month(day: i64) -> i64 {
    let of_era = (day + EPOCH_DAYS).rem_euclid(ERA_DAYS);
    let leap_days =
        of_era / (LEAP_CYCLE_DAYS - 1) - of_era / CENTURY_DAYS + of_era / (ERA_DAYS - 1);
    let year = (of_era - leap_days) / YEAR_DAYS;
    let of_year = of_era - (YEAR_DAYS * year + year / 4 - year / 100);
    let month = (5 * of_year + 2) / 153;
    if month < FEBRUARY {
        return day - of_year + (153 * (month + 1) + 2) / 5;
    }
    // February ends the year, so the next month starts with the next year.
    let next = year + 1;
    day - of_era + YEAR_DAYS * next + next / 4 - next / 100 + next / 400
}

#[cfg(test)]
mod tests {
    use super::*;

    fn days_of_month(year: i64, month: i64) -> i64 {
        let is_leap = year % 4 == 0 && (year % 100 != 0 || year % 400 == 0);
        match month {
            4 | 6 | 9 | 11 => 30,
            2 => 28 + i64::from(is_leap),
            _ => 31,
        }
    }

    #[test]
    fn first_of_next_month_is_correct_for_six_centuries() {
        let mut first = 0;
        for year in 1970..2570 {
            for month in 1..=12 {
                let next = first + days_of_month(year, month);
                for day in [first, first + 14, next - 1] {
                    assert_eq!(first_of_next_month(day), next, "{year}-{month}");
                }
                first = next;
            }
        }
    }

    fn zone(transitions: Vec<(u64, u32)>, first_offset: u32) -> Zone {
        Zone {
            name: [b'Z'; 32],
            version: 1,
            from_ns: 0,
            horizon_ns: 100 * DAY_NS as u64,
            first_offset,
            transitions,
        }
    }

    #[test]
    fn daily_window_follows_daylight_saving_changes() {
        const HOUR: u64 = 3_600_000_000_000;
        let plus = |hours: u32| OFFSET_BIAS_S + hours * 3_600;
        // UTC+1. Clocks go forward at 01:00 UTC on day 10 and back at 01:00 UTC on day 20.
        let table = zone(vec![(241 * HOUR, plus(2)), (481 * HOUR, plus(1))], plus(1));
        let end = |t| window_end_ns(LimitWindow::Day, t, Some(&table));
        assert_eq!(end(239 * HOUR), Some(262 * HOUR));
        assert_eq!(end(262 * HOUR - 1), Some(262 * HOUR));
        assert_eq!(end(478 * HOUR), Some(503 * HOUR));
        assert_eq!(end(99 * 24 * HOUR + 23 * HOUR), None);
        assert_eq!(
            window_end_ns(LimitWindow::Month, HOUR, Some(&table)),
            Some(31 * 24 * HOUR - 2 * HOUR + HOUR)
        );
    }
}
