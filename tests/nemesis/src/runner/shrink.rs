//! Finds a small subset of a run's faults that still fails.

use std::collections::BTreeSet;

/// Returns the smallest set of faults for which `fails` is true that can be found within `attempts`
/// calls. Removes halves first, then quarters, and finally single faults.
pub fn shrink(
    faults: &BTreeSet<usize>,
    attempts: usize,
    mut fails: impl FnMut(&BTreeSet<usize>) -> bool,
) -> BTreeSet<usize> {
    let mut kept = faults.clone();
    let mut left = attempts;
    let mut size = kept.len().div_ceil(2);
    while size > 0 && left > 0 {
        let mut smaller = false;
        for part in kept.iter().copied().collect::<Vec<_>>().chunks(size) {
            if left == 0 {
                break;
            }
            let without: BTreeSet<_> = kept
                .iter()
                .copied()
                .filter(|fault| !part.contains(fault))
                .collect();
            if without.len() == kept.len() {
                continue;
            }
            left -= 1;
            if fails(&without) {
                kept = without;
                smaller = true;
            }
        }
        // Keep retrying single faults as long as one of them could be removed.
        if !(size == 1 && smaller) {
            size /= 2;
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_only_the_faults_needed_to_fail() {
        let all: BTreeSet<usize> = (1..=40).collect();
        let fails = |faults: &BTreeSet<usize>| faults.contains(&7) && faults.contains(&31);
        assert_eq!(shrink(&all, 1_000, fails), BTreeSet::from([7, 31]));
    }

    #[test]
    fn stops_at_the_attempt_limit() {
        let all: BTreeSet<usize> = (1..=40).collect();
        let mut attempts = 0;
        let kept = shrink(&all, 5, |faults| {
            attempts += 1;
            faults.contains(&7)
        });
        assert_eq!(attempts, 5);
        assert!(kept.contains(&7) && kept.len() < 40);
    }
}
