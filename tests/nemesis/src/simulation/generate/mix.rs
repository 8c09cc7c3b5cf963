//! Chooses the kinds of fault that a run uses, and how often it uses each.
//!
//! Each seed enables only a random subset of the kinds that its run allows. A bug that needs one
//! kind of fault many times, or needs another kind to be absent, is otherwise rarely found.

use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;

use super::Generator as G;
use crate::cluster::Features;
use crate::simulation::spec::{Kind, SimulationSpec};

/// A kind of fault: its weight, and the function that generates one such fault.
pub(super) type Weighted = (u32, fn(&mut G));

/// The slow and partial faults, which every kind of run allows.
const SLOW: &[Weighted] = &[
    (4, G::long_delay),
    (1, G::heavy_loss),
    (2, G::slow_disk),
    (1, G::low_space),
    (1, G::pauses),
];

/// Returns the faults that every run of `kind` uses, and the faults that it may also use.
const fn faults(kind: Kind) -> (&'static [Weighted], &'static [Weighted]) {
    match kind {
        Kind::Whole => (
            &[],
            &[
                (3, G::partition),
                (5, G::impairment),
                (5, G::stop_and_start),
                (2, G::certificate),
                (1, G::address),
                (1, G::duplicate),
                (1, G::suspend_peer),
                (1, G::rolling_restart),
                (1, G::members),
                (2, G::leaders),
                (2, G::leave_and_return),
                (1, G::quick_restarts),
                (1, G::restart_of_a_leader),
                (1, G::upgrade),
                (1, G::move_away),
                (1, G::swap_addresses),
                (1, G::slow_names),
                (1, G::online_backup),
                (2, G::scratch_group),
                (1, G::power_cut),
                (1, G::restart_voters_under_lease),
            ],
        ),
        Kind::Moves => (
            &[(15, G::leave_and_return)],
            &[
                (3, G::scratch_group),
                (3, G::impairment),
                (3, G::stop_and_start),
                (3, G::leaders),
            ],
        ),
        Kind::Restarts => (
            &[(9, G::restart_voters_under_lease), (6, G::power_cut)],
            &[
                (6, G::late_responses),
                (3, G::quick_restarts),
                (3, G::restart_of_a_leader),
                (3, G::leaders),
            ],
        ),
        Kind::Upgrades => (
            &[(12, G::upgrade), (6, G::move_away)],
            &[
                (3, G::swap_addresses),
                (1, G::slow_names),
                (3, G::stop_and_start),
                (3, G::leave_and_return),
            ],
        ),
        Kind::Protocols | Kind::Rollbacks => (
            &[(12, G::upgrade_protocol)],
            &[
                (3, G::leave_and_return),
                (3, G::stop_and_start),
                (3, G::partition),
                (3, G::leaders),
            ],
        ),
        Kind::Takeovers => (
            &[(9, G::take_over)],
            &[
                (6, G::stop_and_start),
                (3, G::restart_of_a_leader),
                (3, G::impairment),
                (3, G::leave_and_return),
            ],
        ),
        Kind::Losses => (&[(12, G::lose_data), (6, G::spare_voter_leaves)], DAMAGED),
        Kind::Restores => (&[(12, G::restore), (6, G::spare_voter_leaves)], DAMAGED),
        Kind::Presets => (
            &[(6, G::change_preset), (12, G::isolate_new_leader)],
            &[(3, G::stop_and_start), (3, G::impairment)],
        ),
        Kind::Node => (&[], ON_NODE),
        Kind::Careless => (
            &[(3, G::copy_node)],
            &[
                (4, G::stop_and_start),
                (2, G::crash_in_snapshot),
                (2, G::power_cut),
                (3, G::partition),
                (2, G::impairment),
                (4, G::leaders),
                (2, G::rebuild_replica),
                (2, G::slow_copies),
                (1, G::online_backup),
            ],
        ),
        Kind::Commands => (
            &[(12, G::upgrade_for_good), (3, G::add_node_late)],
            &[(3, G::leaders), (3, G::stop_and_start), (3, G::partition)],
        ),
        Kind::Disasters => (
            &[(6, G::online_backup)],
            &[
                (4, G::stop_and_start),
                (2, G::power_cut),
                (3, G::partition),
                (2, G::impairment),
                (3, G::leaders),
            ],
        ),
    }
}

/// The faults that a `Node` run may use with any features.
const ON_NODE: &[Weighted] = &[
    (4, G::stop_and_start),
    (3, G::crash_in_snapshot),
    (2, G::power_cut),
    (2, G::staggered_start),
    (1, G::rolling_restart),
    (2, G::restart_of_a_leader),
    (3, G::partition),
    (2, G::impairment),
    (2, G::late_responses),
    (1, G::certificate),
    (1, G::move_away),
    (4, G::leaders),
    (2, G::rebuild_replica),
    (3, G::slow_shard),
    (2, G::slow_copies),
    (2, G::flood),
    (1, G::online_backup),
];

/// Returns the faults that `features` need, and the further ones that they allow.
fn faults_of(kind: Kind, features: Features) -> [Vec<Weighted>; 2] {
    // A careless operator moves replicas and nodes only as part of a mistake.
    let moves_replicas = kind != Kind::Careless;
    let rebalances = features.has_factor && moves_replicas;
    // The operator rebuilds a lost cluster from the first member list.
    let changes_members = !features.has_disaster && moves_replicas;
    let required: [(bool, Weighted); 11] = [
        (features.has_releases, (7, G::switch_release)),
        (features.changes_shards, (3, G::change_shards)),
        (features.has_old_protocol, (5, G::upgrade_protocol)),
        (rebalances, (3, G::change_factor)),
        (features.has_factor && changes_members, (3, G::members)),
        (features.has_wrong_clocks, (4, G::wrong_clock)),
        (features.has_wrong_clocks, (1, G::clocks_go_back)),
        (features.has_skew, (2, G::skew_clock)),
        (features.has_disaster, (2, G::online_backup)),
        (features.loses_states, (2, G::lose_states)),
        (features.has_read_replica, (3, G::disturb_read_replica)),
    ];
    let optional: [(bool, Weighted); 3] = [
        (rebalances, (1, G::pause_rebalancing)),
        (changes_members, (2, G::members)),
        (
            !features.loses_states && moves_replicas,
            (2, G::leave_and_return),
        ),
    ];
    let enabled = |it: &(bool, Weighted)| it.0.then_some(it.1);
    [&required[..], &optional].map(|faults| faults.iter().filter_map(enabled).collect())
}

/// The faults that may accompany a loss of data.
const DAMAGED: &[Weighted] = &[
    (3, G::stop_and_start),
    (3, G::impairment),
    (3, G::scratch_group),
    (3, G::leaders),
];

/// Returns the faults of one run. Of the optional ones, a quarter of the runs use exactly one, a
/// quarter use all, and the other runs use about half.
pub(super) fn choose(spec: &SimulationSpec, rng: &mut StdRng) -> Vec<Weighted> {
    let (required, optional) = faults(spec.kind);
    let [needed, allowed] = match spec.kind {
        Kind::Node | Kind::Careless => faults_of(spec.kind, spec.features),
        _ => Default::default(),
    };
    let (required, optional) = (
        [required, &needed].concat(),
        [optional, &allowed, SLOW].concat(),
    );
    let count = match rng.random_range(0..4) {
        0 => 1,
        1 => optional.len(),
        _ => optional.len() / 2,
    };
    let enabled = optional.sample(rng, count);
    required.iter().chain(enabled).copied().collect()
}
