//! Tests the link invariants: one link per pair, one live incarnation per peer, no decreasing
//! epoch.

use quicraft_checker::cluster::{EndView, Limits, NodeView, Observation, Violation};

use crate::build::{end, last, last_of, node, seconds};

fn with_ends(id: u64, ends: Vec<EndView>) -> NodeView {
    NodeView {
        ends,
        ..node(id, Vec::new())
    }
}

fn at(second: u64, nodes: Vec<NodeView>) -> Observation {
    Observation {
        at: seconds(second),
        nodes,
        ..Observation::default()
    }
}

/// Returns an observation of nodes 1 and 2 with these link ends.
fn pair(second: u64, one: Vec<EndView>, two: Vec<EndView>) -> Observation {
    at(second, vec![with_ends(1, one), with_ends(2, two)])
}

#[test]
fn two_links_are_reported_after_the_grace_period() {
    let two = |second| {
        pair(
            second,
            vec![EndView {
                links: 2,
                ..end(2, 7)
            }],
            vec![end(1, 7)],
        )
    };
    let one = |second| pair(second, vec![end(2, 7)], vec![end(1, 7)]);
    let lasted = seconds(6);
    let expected = Violation::TwoLinks {
        node: 1,
        peer: 2,
        links: 2,
        lasted,
    };
    assert_eq!(last(&[two(10), two(16)]), [expected]);
    assert_eq!(last(&[two(10), two(15)]), []);
    assert_eq!(last(&[two(10), one(13), two(16)]), []);
}

#[test]
fn disagreeing_ends_are_reported_after_the_grace_period() {
    let differ = |second| pair(second, vec![end(2, 7)], vec![end(1, 8)]);
    let agree = |second| pair(second, vec![end(2, 8)], vec![end(1, 8)]);
    let lasted = seconds(6);
    assert_eq!(
        last(&[differ(10), differ(16)]),
        [Violation::LinksDiffer {
            first: 1,
            second: 2,
            lasted
        }]
    );
    assert_eq!(last(&[differ(10), differ(15)]), []);
    assert_eq!(last(&[differ(10), agree(12), differ(14), differ(19)]), []);
    // A node that is down cannot disagree with its peer.
    let alone = |second| at(second, vec![with_ends(1, vec![end(2, 7)])]);
    assert_eq!(last(&[differ(10), alone(12), differ(14), differ(19)]), []);
}

#[test]
fn half_open_link_is_reported_after_the_grace_period() {
    let limits = Limits {
        half_open_grace: Some(seconds(20)),
        ..Limits::default()
    };
    let half = |second| pair(second, vec![end(2, 7)], Vec::new());
    let lasted = seconds(21);
    let expected = Violation::HalfOpen {
        node: 1,
        peer: 2,
        lasted,
    };
    assert_eq!(
        last_of(limits.clone(), &[half(10), half(31)]),
        std::slice::from_ref(&expected)
    );
    assert_eq!(last_of(limits.clone(), &[half(10), half(30)]), []);
    assert_eq!(last(&[half(10), half(31)]), []);
    // A link to an earlier incarnation does not count as a link to the current one.
    let former = |second| {
        let old = EndView {
            peer_boot: Some(99),
            ..end(2, 7)
        };
        pair(second, vec![old], vec![end(1, 7)])
    };
    assert_eq!(last_of(limits, &[former(10), former(31)]), [expected]);
}

#[test]
fn links_to_two_incarnations_are_reported() {
    let runs = |boots: Vec<u128>| pair(1, vec![EndView { boots, ..end(2, 7) }], vec![end(1, 7)]);
    let expected = Violation::TwoIncarnations {
        node: 1,
        peer: 2,
        first: 2,
        second: 5,
    };
    assert_eq!(last(&[runs(vec![2, 5])]), std::slice::from_ref(&expected));
    assert_eq!(last(&[runs(vec![5])]), [expected]);
    assert_eq!(last(&[runs(vec![2, 2])]), []);
}

#[test]
fn link_to_an_earlier_epoch_is_reported() {
    let epoch = |second, epoch| {
        pair(
            second,
            vec![EndView {
                peer_epoch: Some(epoch),
                ..end(2, 7)
            }],
            vec![end(1, 7)],
        )
    };
    let expected = Violation::StaleEpoch {
        node: 1,
        peer: 2,
        was: 5,
        now: 4,
    };
    assert_eq!(last(&[epoch(1, 5), epoch(2, 4)]), [expected]);
    assert_eq!(last(&[epoch(1, 5), epoch(2, 5), epoch(3, 6)]), []);
    assert_eq!(last(&[epoch(1, 0), epoch(2, 1)]), []);
    assert_eq!(last(&[epoch(1, 1), epoch(2, 0)]).len(), 1);
    // A node forgets the epochs that it has seen when it restarts, and only then.
    let mut restarted = epoch(3, 4);
    restarted.nodes[0].boot = 11;
    assert_eq!(last(&[epoch(1, 5), restarted]), []);
    let down = at(2, vec![with_ends(2, Vec::new())]);
    assert_eq!(last(&[epoch(1, 5), down, epoch(3, 4)]).len(), 1);
}
