//! Scenarios without faults: simultaneous dials, renewals and idle links. No call may fail.

use super::explore::explore;
use super::scenario::pair;

#[test]
fn simultaneous_dials() {
    explore(&pair("dials cross", [2, 1], |_| {}).calls([1, 1]), 1);
}

#[test]
fn the_smaller_node_renews_its_link() {
    explore(&pair("a rotation", [2, 1], |b| b.renewals = 1), 4);
}

#[test]
fn short_lived_links_are_redialled_with_backoff() {
    let rules = pair("fleeting links", [1, 2], |b| b.changes = 1);
    explore(&rules.fleeting(), 4);
}

#[test]
fn on_demand_links_are_dialled_and_closed() {
    let rules = pair("links by need", [1, 1], |b| b.looks = 1);
    explore(&rules.by_need().calls([1, 1]), 16);
}

#[test]
fn link_closes_when_no_longer_needed() {
    let rules = pair("a need that ends", [1, 1], |b| (b.looks, b.lulls) = (1, 2));
    explore(&rules.idle(), 4);
}

#[test]
#[ignore = "takes minutes"]
fn both_renew_twice() {
    let rules = pair("two rotations", [2, 2], |b| b.renewals = 2);
    explore(&rules.calls([1, 1]), 64);
}

#[test]
#[ignore = "takes minutes"]
fn on_demand_links_are_dialled_twice() {
    let rules = pair("links by need, dialled twice", [2, 2], |b| b.looks = 2);
    explore(&rules.by_need().calls([1, 1]), 64);
}

#[test]
#[ignore = "takes minutes"]
fn link_closes_when_neither_end_needs_it() {
    let rules = pair("needs that end", [2, 2], |b| (b.looks, b.lulls) = (1, 2));
    explore(&rules.idle().calls([1, 1]), 64);
}
