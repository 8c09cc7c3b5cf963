//! Staggers election timeouts between groups and between the voters of a group.
//!
//! All nodes of a group must share one maximum election timeout, because openraft uses that value
//! as the leader's lease. The maximum therefore varies only by group, while the minimum also varies
//! by node.

use openraft::Config;

/// Limits how much a group's election timeouts are increased. The increase is at most the width of
/// the election timeout range divided by this value.
///
/// The increase delays a failover twice: once in the leader's lease, and once in the random timeout
/// that follows. With the presets, a value of 4 makes the slowest group's failover one sixth
/// longer, which is less than the random variation.
const GROUP_SHIFT_DIVISOR: u64 = 4;

/// The number of steps by which the voters of a group are staggered. Each voter is assigned one of
/// these steps, in rotation by node ID, and a later step gives it a longer minimum election
/// timeout.
const VOTER_STEPS: u64 = 4;

/// The size of one step between the minimum election timeouts of a group's voters, as a divisor of
/// the width of the election timeout range. With a value of 8, four voters start at 0, 1/8, 2/8 and
/// 3/8 of the range.
const VOTER_STEP_DIVISOR: u64 = 8;

/// Returns a copy of `config` whose election timeouts are adjusted for one group on one node. When
/// a node that led many groups dies, the resulting elections are then spread over time and over the
/// remaining nodes.
///
/// `position` identifies the group and must be **the same on every node**. The group ID is the best
/// choice. It determines how far the whole election timeout range is shifted, which is by up to a
/// quarter of the range's width. The shifts follow a golden-ratio sequence, so consecutive
/// positions are spread evenly. Position 0 is not shifted.
///
/// `node` is this node's ID. It raises the minimum timeout by up to 3/8 of the range, so that a
/// different voter tends to start the election in each of four consecutive groups.
///
/// All nodes of a group get the same `election_timeout_max`, because that value is also the
/// leader's lease. A follower with a shorter value could elect a new leader while the old leader
/// still serves lease reads. Use this function on all nodes or on none. To start or stop using it,
/// proceed as for any change of election timeouts: restart all nodes, and use only read-index reads
/// in the meantime.
///
/// A config that openraft would reject remains invalid. If the range is narrower than 8 ms, the
/// timeouts are not staggered.
pub fn staggered(config: &Config, position: u64, node: u64) -> Config {
    let min = config.election_timeout_min;
    let width = config.election_timeout_max.saturating_sub(min);
    let group_shift = spread_evenly(width / GROUP_SHIFT_DIVISOR, position);
    let voter_step = node.wrapping_add(position) % VOTER_STEPS;
    let voter_shift = voter_step * (width / VOTER_STEP_DIVISOR);

    let mut staggered = config.clone();
    staggered.election_timeout_min = min.saturating_add(group_shift).saturating_add(voter_shift);
    staggered.election_timeout_max = config.election_timeout_max.saturating_add(group_shift);
    staggered
}

/// Returns a value between 0 and `limit` that depends on `position`, such that consecutive
/// positions give evenly spread values.
///
/// The values follow a golden-ratio sequence. For any run of consecutive positions, the largest gap
/// between neighbouring values is less than three times the mean gap.
fn spread_evenly(limit: u64, position: u64) -> u64 {
    // 2^64 divided by the golden ratio. `fraction` is also in units of 2^-64.
    const GOLDEN: u64 = 0x9E37_79B9_7F4A_7C15;
    let fraction = position.wrapping_mul(GOLDEN);
    let product = u128::from(limit) * u128::from(fraction);
    // The upper half of a product of two `u64` values always fits in a `u64`.
    u64::try_from(product >> 64).unwrap_or(limit)
}
