//! Summarizes one metric over several rounds by its median and range.

use std::fmt;

use crate::pair::Failure;

/// One value per round. All values are finite and positive.
#[derive(Clone, Debug, Default)]
pub(crate) struct Spread(Vec<f64>);

impl Spread {
    /// Adds the value from another round.
    ///
    /// # Errors
    ///
    /// Fails if the value is not finite and positive, which means that the round did not run
    /// properly.
    pub(crate) fn add(&mut self, figure: f64) -> Result<(), Failure> {
        if !figure.is_finite() || figure <= 0.0 {
            return Err(format!("a round yielded {figure}, expected a positive number").into());
        }
        self.0.push(figure);
        // Keep the values sorted for `median` and `range`.
        self.0.sort_by(f64::total_cmp);
        Ok(())
    }

    /// Returns the median, averaging the middle two of an even count, or `None` if empty.
    pub(crate) fn median(&self) -> Option<f64> {
        let middle = self.0.len() / 2;
        let upper = *self.0.get(middle)?;
        if self.0.len() % 2 == 1 {
            return Some(upper);
        }
        Some(f64::midpoint(self.0[middle - 1], upper))
    }

    /// Returns the lowest and highest values.
    fn range(&self) -> Option<(f64, f64)> {
        Some((*self.0.first()?, *self.0.last()?))
    }
}

impl fmt::Display for Spread {
    /// Formats the median and range with the formatter's precision.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Some(median), Some((low, high))) = (self.median(), self.range()) else {
            return f.write_str("-");
        };
        let decimals = f.precision().unwrap_or(1);
        write!(
            f,
            "{median:.decimals$} ({low:.decimals$}..{high:.decimals$})"
        )
    }
}

/// Returns the median of `ours` divided by the median of `theirs`.
///
/// # Errors
///
/// Fails if either is empty.
pub(crate) fn ratio(ours: &Spread, theirs: &Spread) -> Result<f64, Failure> {
    let of = |spread: &Spread| spread.median().ok_or("no results to compare");
    Ok(of(ours)? / of(theirs)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spread(figures: &[f64]) -> Spread {
        let mut spread = Spread::default();
        for figure in figures {
            spread.add(*figure).unwrap();
        }
        spread
    }

    #[test]
    fn median_is_independent_of_insertion_order() {
        assert_eq!(spread(&[]).median(), None);
        assert_eq!(spread(&[5.0]).median(), Some(5.0));
        assert_eq!(spread(&[9.0, 1.0]).median(), Some(5.0));
        assert_eq!(spread(&[100.0, 1.0, 3.0]).median(), Some(3.0));
        assert_eq!(spread(&[4.0, 100.0, 1.0, 2.0]).median(), Some(3.0));
    }

    #[test]
    fn display_shows_median_and_range() {
        assert_eq!(format!("{:.0}", spread(&[3.0, 1.0, 8.0])), "3 (1..8)");
        assert_eq!(format!("{:.2}", spread(&[0.25])), "0.25 (0.25..0.25)");
        assert_eq!(format!("{}", spread(&[])), "-");
    }

    #[test]
    fn non_positive_and_non_finite_values_are_rejected() {
        for figure in [0.0, -1.0, f64::NAN, f64::INFINITY] {
            assert!(Spread::default().add(figure).is_err(), "{figure}");
        }
    }

    #[test]
    fn ratio_divides_the_medians() {
        let (ours, theirs) = (spread(&[1.0, 6.0, 7.0]), spread(&[2.0, 3.0, 90.0]));
        assert!((ratio(&ours, &theirs).unwrap() - 2.0).abs() < 1e-12);
        assert!(ratio(&ours, &spread(&[])).is_err());
        assert!(ratio(&spread(&[]), &theirs).is_err());
    }
}
