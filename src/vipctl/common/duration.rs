//! Parses durations on the command line: a number and its unit.

use std::time::Duration;

// The maximum duration. Nothing that vipctl waits for takes longer, so a larger value is assumed to be a typo.
const LONGEST: Duration = Duration::from_hours(1);

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum DurationError {
    #[error("no unit: write {0}s or {0}ms")]
    NoUnit(u64),
    #[error("not a time: write a number and ms, s or m, as in 500ms, 5s, 2m")]
    Malformed,
    #[error("must be more than 0")]
    Zero,
    #[error("must be at most 60m")]
    TooLong,
}

/// Parses a duration such as `500ms`, `5s` or `2m`. It must be greater than zero and at most one hour.
pub fn parse(text: &str) -> Result<Duration, DurationError> {
    if let Ok(number) = text.parse() {
        return Err(DurationError::NoUnit(number));
    }
    let time: jiff::SignedDuration = text.parse().map_err(|_| DurationError::Malformed)?;
    let time = Duration::try_from(time).map_err(|_| DurationError::Malformed)?;
    if time.is_zero() {
        return Err(DurationError::Zero);
    }
    if time > LONGEST { Err(DurationError::TooLong) } else { Ok(time) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_unit_is_parsed() {
        assert_eq!(parse("500ms"), Ok(Duration::from_millis(500)));
        assert_eq!(parse("5s"), Ok(Duration::from_secs(5)));
        assert_eq!(parse("2m"), Ok(Duration::from_mins(2)));
        assert_eq!(parse("1h"), Ok(LONGEST));
    }

    #[test]
    fn invalid_durations_are_refused() {
        assert_eq!(parse("5"), Err(DurationError::NoUnit(5)));
        assert_eq!(parse("0s"), Err(DurationError::Zero));
        assert_eq!(parse("61m"), Err(DurationError::TooLong));
        for text in ["", "s", "-5s", "5d", "99999999999999999999s"] {
            assert_eq!(parse(text), Err(DurationError::Malformed), "{text:?}");
        }
    }
}
