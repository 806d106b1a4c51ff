//! Wall-clock times, as milliseconds since 1970.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The last millisecond of the year 9999. Later times cannot be printed.
const LATEST_MS: u64 = 253_402_300_799_999;

/// Returns the current wall-clock time.
pub fn now_ms() -> u64 {
    ms(SystemTime::now())
}

fn ms(time: SystemTime) -> u64 {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// Formats a time in RFC 3339, in UTC.
pub fn show(time_ms: u64) -> String {
    let time = UNIX_EPOCH + Duration::from_millis(time_ms.min(LATEST_MS));
    humantime::format_rfc3339_millis(time).to_string()
}

/// Parses a time in RFC 3339. The time zone is required, because a wrong guess would restore the wrong data.
pub fn parse(text: &str) -> Option<u64> {
    let in_utc = |text| humantime::parse_rfc3339_weak(text).ok().map(ms);
    if let Some(text) = text.strip_suffix('Z') {
        return in_utc(text);
    }
    let (local, offset) = text.split_at_checked(text.len().checked_sub(6)?)?;
    let (sign, offset) = offset.split_at_checked(1)?;
    let (hours, minutes) = offset.split_once(':')?;
    let minutes =
        u64::from(hours.parse::<u8>().ok()?) * 60 + u64::from(minutes.parse::<u8>().ok()?);
    match sign {
        "+" => in_utc(local)?.checked_sub(minutes * 60_000),
        "-" => in_utc(local)?.checked_add(minutes * 60_000),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_needs_its_zone() {
        let shown = |text| parse(text).map(show);
        let noon = Some("2026-03-01T12:00:00.000Z".to_owned());
        assert_eq!(shown("2026-03-01T12:00:00Z"), noon);
        assert_eq!(shown("2026-03-01 14:30:00+02:30"), noon);
        assert_eq!(shown("2026-03-01T07:00:00.000-05:00"), noon);
        for bad in ["2026-03-01T12:00:00", "", "é+02:00", "noon"] {
            assert_eq!(parse(bad), None, "{bad}");
        }
        assert_eq!(show(u64::MAX), "9999-12-31T23:59:59.999Z");
    }
}
