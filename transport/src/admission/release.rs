//! Computes the lowest application release number in a cluster. The computation uses the last
//! release number that each node reported, no matter how old the report is.

/// Returns the lowest release number among this node (`own`) and the other nodes (`others`), or
/// `None` if the release of any node is unknown.
pub(crate) fn lowest_release(
    own: u64,
    others: impl IntoIterator<Item = Option<u64>>,
) -> Option<u64> {
    let mut lowest = own;
    for release in others {
        lowest = lowest.min(release?);
    }
    Some(lowest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lowest_release_is_unknown_if_any_release_is_unknown() {
        let lowest = |others: &[Option<u64>]| lowest_release(7, others.iter().copied());
        assert_eq!(lowest(&[]), Some(7));
        assert_eq!(lowest(&[Some(7), Some(9)]), Some(7));
        assert_eq!(lowest(&[Some(9), Some(3)]), Some(3));
        // A peer that reports no release counts as release 0.
        assert_eq!(lowest(&[Some(0)]), Some(0));
        assert_eq!(lowest(&[Some(9), None]), None);
        assert_eq!(lowest(&[None, Some(0)]), None);
    }
}
