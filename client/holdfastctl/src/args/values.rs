//! Parsers for argument values: durations, sizes and ids.

use std::time::Duration;

/// Parses a positive duration such as `300ms`, `5s`, `2m`, `1h` or `7d`. A number without a unit means seconds.
pub fn duration(text: &str) -> Result<Duration, String> {
    let digits = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let unit_ms = match &text[digits.len()..] {
        "ms" => 1.0,
        "" | "s" => 1_000.0,
        "m" => 60_000.0,
        "h" => 3_600_000.0,
        "d" => 86_400_000.0,
        unit => return Err(format!("unknown unit {unit:?}; use ms, s, m, h or d")),
    };
    let number: f64 = digits
        .parse()
        .map_err(|_| format!("{digits:?} is not a number"))?;
    let seconds = number * unit_ms / 1000.0;
    match Duration::try_from_secs_f64(seconds) {
        Ok(duration) if !duration.is_zero() && seconds <= 86_400.0 * 365.0 => Ok(duration),
        _ => Err("must be above zero and at most a year".into()),
    }
}

/// Refuses a list. Every command takes `--zone`, so a mistyped `--zones` would otherwise be ignored.
pub fn one_zone(text: &str) -> Result<String, String> {
    if text.contains(',') {
        return Err(
            "give one zone; the zones that may hold a keyspace are set with --zones".into(),
        );
    }
    Ok(text.to_owned())
}

/// Parses a size in bytes, such as `500`, `64KiB` or `1.5GiB`.
pub fn bytes(text: &str) -> Result<u64, String> {
    let digits = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let unit: u64 = match &text[digits.len()..] {
        "" | "B" => 1,
        "KiB" => 1 << 10,
        "MiB" => 1 << 20,
        "GiB" => 1 << 30,
        "TiB" => 1 << 40,
        unit => return Err(format!("unknown unit {unit:?}; use KiB, MiB, GiB or TiB")),
    };
    let digits = digits.trim_end();
    let number = digits.parse::<f64>().ok().filter(|number| *number >= 0.0);
    let number = number.ok_or_else(|| format!("{digits:?} is not a size"))?;
    let bytes = number * unit as f64;
    if bytes < u64::MAX as f64 {
        Ok(bytes.round() as u64)
    } else {
        Err("the size is too large".into())
    }
}

/// Parses a decimal number, or a hexadecimal one that starts with `0x`.
pub fn number(text: &str) -> Result<u64, String> {
    match text.strip_prefix("0x") {
        Some(hex) => u64::from_str_radix(hex, 16),
        None => text.parse(),
    }
    .map_err(|error| error.to_string())
}

/// Parses an id like [`number`]. Text with 16 digits or with a letter is hexadecimal, as etcdctl prints ids.
pub fn id(text: &str) -> Result<u64, String> {
    match u64::from_str_radix(text, 16) {
        Ok(id) if text.len() == 16 || text.bytes().any(|c| c.is_ascii_alphabetic()) => Ok(id),
        _ => number(text),
    }
}

/// Parses a hexadecimal lease id, with or without `0x`.
pub fn lease_id(text: &str) -> Result<i64, String> {
    let id = u64::from_str_radix(text.strip_prefix("0x").unwrap_or(text), 16);
    id.map(u64::cast_signed)
        .map_err(|_| "must be at most 16 hexadecimal digits".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes() {
        assert_eq!(bytes("0"), Ok(0));
        assert_eq!(bytes("64KiB"), Ok(65_536));
        assert_eq!(bytes("1.5 GiB"), Ok(3 << 29));
        for wrong in ["", "GiB", "-1", "1GB", "nan", "inf", "1e30TiB"] {
            assert!(bytes(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn ids_are_read_as_they_are_printed() {
        for text in ["18", "0x12", "0000000000000012"] {
            assert_eq!(id(text), Ok(18), "{text}");
        }
        assert_eq!(id("1f"), Ok(31));
        assert_eq!(lease_id("12"), Ok(18));
        assert_eq!(lease_id(&format!("{:016x}", -5_i64)), Ok(-5));
        assert!(id("1g").is_err() && lease_id("").is_err());
    }

    #[test]
    fn durations() {
        assert_eq!(duration("300ms"), Ok(Duration::from_millis(300)));
        assert_eq!(duration("5"), Ok(Duration::from_secs(5)));
        assert_eq!(duration("1.5m"), Ok(Duration::from_secs(90)));
        assert_eq!(duration("7d"), duration("168h"));
        for wrong in ["", "s", "0s", "-1s", "5w", "nan", "inf", "1e300h"] {
            assert!(duration(wrong).is_err(), "{wrong}");
        }
    }
}
