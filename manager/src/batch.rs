//! Computes how many items fit in a batch of limited size.

/// Returns how many items, counted from the first, fit in `limit` bytes together. Unless `sizes` is
/// empty, the result is at least one, even if the first item is too large.
pub(crate) fn that_fit(sizes: impl ExactSizeIterator<Item = usize>, limit: usize) -> usize {
    let most = sizes.len();
    let ends = sizes.scan(0_usize, |end, size| {
        *end = end.saturating_add(size);
        Some(*end)
    });
    let fit = ends.take_while(|&end| end <= limit).count();
    fit.max(1).min(most)
}

#[cfg(test)]
mod tests {
    use super::that_fit;

    #[test]
    fn batch_fills_up_to_the_limit_with_at_least_one_item() {
        let count = |sizes: &[usize]| that_fit(sizes.iter().copied(), 10);
        assert_eq!((count(&[5, 5, 1]), count(&[5, 6])), (2, 1));
        assert_eq!((count(&[11, 1]), count(&[])), (1, 0));
    }
}
