//! Staggers election timeouts between groups and between the voters of a group.
//!
//! All nodes of a group share one maximum election timeout, because openraft uses it as the lease.
//! The maximum differs between groups, and only the minimum differs between nodes.

use openraft::Config;

/// Groups are shifted by up to `1 / GROUPS_SHARE` of the election timeout range. The shift counts
/// twice: in the lease and in the timeout that follows. With the presets, a quarter lengthens the
/// slowest group's failover by a sixth, which is less than the random variation.
const GROUPS_SHARE: u64 = 4;

/// The number of slots over which the voters of a group are spread, cyclically by node ID.
const PLACES: u64 = 4;

/// Each slot starts `1 / PLACE_SHARE` of the range after the previous one, so the last starts at
/// 3/8 of the range.
const PLACE_SHARE: u64 = 8;

/// Returns `config` with election timeouts staggered for one of many groups. When a node that led
/// many groups dies, their elections are then spread over time and over the remaining nodes.
///
/// `position` identifies the group and must be **the same on every node**. The group ID is the best
/// choice. Its golden-ratio fraction shifts the whole election timeout range by up to a quarter of
/// the range's width, so that consecutive positions are spread evenly. Position 0 is not shifted.
///
/// `node` is this node's ID. It raises the minimum timeout by up to 3/8 of the range, so that a
/// different voter tends to start the election in each of four consecutive groups.
///
/// All nodes of a group get the same `election_timeout_max`, because it is also the leader's lease.
/// A follower with a shorter one could elect a new leader while the old one still serves lease
/// reads. Use this function on all nodes or on none. To switch, proceed as for any change of
/// election timeouts: restart all nodes, and use only read-index reads in the meantime.
///
/// A config that openraft would reject remains invalid. A range of less than 8 ms is not spread.
pub fn staggered(config: &Config, position: u64, node: u64) -> Config {
    let min = config.election_timeout_min;
    let width = config.election_timeout_max.saturating_sub(min);
    let later = part(width / GROUPS_SHARE, position);
    let place = node.wrapping_add(position) % PLACES;
    let mut staggered = config.clone();
    staggered.election_timeout_min = min
        .saturating_add(later)
        .saturating_add(place * (width / PLACE_SHARE));
    staggered.election_timeout_max = config.election_timeout_max.saturating_add(later);
    staggered
}

/// Scales `whole` by the golden-ratio fraction of `position`. For any run of consecutive positions,
/// the largest gap between neighbouring results is less than three times the mean gap.
fn part(whole: u64, position: u64) -> u64 {
    const GOLDEN: u64 = 0x9E37_79B9_7F4A_7C15;
    let fraction = position.wrapping_mul(GOLDEN);
    let product = u128::from(whole) * u128::from(fraction);
    // The upper half of a product of two `u64` values always fits in a `u64`.
    u64::try_from(product >> 64).unwrap_or(whole)
}
