//! Summarizes the results of many runs in three numbers.

use serde::Serialize;

/// The median, the 95th percentile and the maximum of some values.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Spread {
    /// The value in the middle. For an even number of values, the mean of the two in the middle.
    pub median: f64,
    /// The 95th percentile, by the nearest-rank method.
    pub p95: f64,
    pub max: f64,
}

impl Spread {
    /// `None` if there are no values.
    pub fn of(values: impl IntoIterator<Item = f64>) -> Option<Self> {
        let mut sorted: Vec<f64> = values.into_iter().collect();
        sorted.sort_by(f64::total_cmp);
        let n = sorted.len();
        let (low, high) = (sorted.get(n.saturating_sub(1) / 2)?, sorted.get(n / 2)?);
        let p95 = sorted.get((n * 95).div_ceil(100).saturating_sub(1))?;
        Some(Self { median: f64::midpoint(*low, *high), p95: *p95, max: *sorted.last()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_spread_has_median_p95_and_max() {
        let of = |n: u32| Spread::of((1..=n).rev().map(f64::from)).map(|s| (s.median, s.p95, s.max));
        assert_eq!(of(0), None);
        assert_eq!(of(1), Some((1.0, 1.0, 1.0)));
        assert_eq!(of(3), Some((2.0, 3.0, 3.0)));
        assert_eq!(of(20), Some((10.5, 19.0, 20.0)));
        assert_eq!(of(100), Some((50.5, 95.0, 100.0)));
    }
}
