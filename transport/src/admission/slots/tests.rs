//! Tests of the handshake slot limits: boundary cases, and invariants under arbitrary connection
//! attempts.

use proptest::prelude::*;

use super::*;

const LIMITS: PlaceLimits = PlaceLimits {
    soft: 4,
    max: 12,
    reserved: 4,
    per_source: 3,
};

fn attempt(address: &str, validated: bool, known: bool) -> Knock {
    Knock {
        address: address.parse().unwrap(),
        validated,
        known,
    }
}

fn taken(all: usize, strangers: usize, of_source: usize) -> PlacesTaken {
    PlacesTaken {
        all,
        strangers,
        of_source,
    }
}

/// Protocol rule T6: tests each handshake limit just before and just after the limit is reached.
#[test]
fn each_limit_is_enforced_at_its_boundary() {
    use Reception::{Accept, Ignore, Refuse, Retry};
    let plain = attempt("10.0.0.1", false, false);
    let claims = attempt("10.0.0.1", false, true);
    let stranger = attempt("10.0.0.1", true, false);
    let peer = attempt("10.0.0.1", true, true);
    for (counts, incoming, expected) in [
        // The soft limit applies whether or not the claimed address is known.
        (taken(3, 3, 0), plain, Accept),
        (taken(4, 4, 0), plain, Retry),
        (taken(3, 0, 0), claims, Accept),
        (taken(4, 0, 0), claims, Retry),
        (taken(4, 4, 0), stranger, Accept),
        // The slots for unknown addresses.
        (taken(7, 7, 0), plain, Retry),
        (taken(8, 8, 0), plain, Ignore),
        (taken(7, 7, 0), stranger, Accept),
        (taken(8, 8, 0), stranger, Ignore),
        // The reserved slots.
        (taken(8, 8, 0), peer, Accept),
        (taken(11, 8, 0), peer, Accept),
        (taken(12, 8, 0), peer, Ignore),
        (taken(12, 8, 0), claims, Retry),
        (taken(11, 7, 0), stranger, Accept),
        (taken(12, 7, 0), stranger, Ignore),
        // The per-source limit.
        (taken(3, 3, 2), stranger, Accept),
        (taken(3, 3, 3), stranger, Refuse),
        (taken(3, 0, 2), peer, Accept),
        (taken(3, 0, 3), peer, Refuse),
        (taken(3, 3, 3), plain, Accept),
    ] {
        assert_eq!(
            receive(&LIMITS, counts, &incoming),
            expected,
            "{counts:?} {incoming:?}"
        );
    }
}

#[test]
fn a_source_is_a_subnet_or_the_address_of_a_peer() {
    let of = |address: &str, known| source(&attempt(address, true, known));
    assert_ne!(of("10.0.0.1", false), of("10.0.0.2", false));
    assert_eq!(of("fd00::1", false), of("fd00::ffff:2", false));
    assert_ne!(of("fd00::1", false), of("fd00:0:0:1::1", false));
    assert_ne!(of("fd00::1", true), of("fd00::2", true));
    // An unknown host in the same subnet does not count against a peer's limit.
    assert_ne!(of("fd00::1", true), of("fd00::1", false));
}

#[test]
fn unvalidated_address_does_not_count_against_its_source() {
    let mut places = Places::new(LIMITS);
    let plain = attempt("10.0.0.1", false, true);
    let held: Vec<_> = (0..LIMITS.soft)
        .map(|_| places.receive(&plain).1.unwrap())
        .collect();
    let validated = attempt("10.0.0.1", true, true);
    assert_eq!(places.taken(&validated), taken(4, 4, 0));
    for place in held {
        places.give_back(place);
    }
    assert_eq!(places.taken(&validated), taken(0, 0, 0));
}

#[derive(Clone, Debug)]
enum Step {
    Knock(Knock),
    GiveBack(prop::sample::Index),
}

/// Generates random sequences of test steps. Only a few IP addresses are used, so that the
/// per-source limit is reached. The first four addresses belong to known peers.
fn steps() -> impl Strategy<Value = Vec<Step>> {
    let attempt = (0_u8..12, any::<bool>()).prop_map(|(host, validated)| {
        Step::Knock(Knock {
            address: IpAddr::from([10, 0, 0, host]),
            validated,
            known: host < 4,
        })
    });
    let give_back = any::<prop::sample::Index>().prop_map(Step::GiveBack);
    prop::collection::vec(prop_oneof![4 => attempt, 1 => give_back], 0..200)
}

fn limits() -> impl Strategy<Value = PlaceLimits> {
    (1_usize..40)
        .prop_flat_map(|max| (Just(max), 0..max))
        .prop_flat_map(|(max, reserved)| {
            let strangers = max - reserved;
            (0..=strangers, 1..=strangers).prop_map(move |(soft, per_source)| PlaceLimits {
                soft,
                max,
                reserved,
                per_source,
            })
        })
}

/// Runs the test steps and calls `check` for every connection attempt. `check` receives the slot
/// counts as they were before the attempt.
fn run(
    limits: PlaceLimits,
    steps: Vec<Step>,
    mut check: impl FnMut(PlacesTaken, &Knock, Reception, &[(Knock, Place)]),
) -> (Places, Vec<(Knock, Place)>) {
    let mut places = Places::new(limits);
    let mut held: Vec<(Knock, Place)> = Vec::new();
    for step in steps {
        match step {
            Step::GiveBack(_) if held.is_empty() => {}
            Step::GiveBack(index) => {
                let (_, place) = held.swap_remove(index.index(held.len()));
                places.give_back(place);
            }
            Step::Knock(attempt) => {
                let before = places.taken(&attempt);
                let (reception, place) = places.receive(&attempt);
                assert_eq!(place.is_some(), reception == Reception::Accept);
                held.extend(place.map(|place| (attempt, place)));
                check(before, &attempt, reception, &held);
            }
        }
    }
    (places, held)
}

proptest! {
    /// Protocol rule T6: no handshake limit is exceeded, whatever the order of the connection
    /// attempts.
    #[test]
    fn no_limit_is_exceeded(limits in limits(), steps in steps()) {
        run(limits, steps, |_, attempt, _, held| {
            let count = |counts: &dyn Fn(&Knock) -> bool| {
                held.iter().filter(|(attempt, _)| counts(attempt)).count()
            };
            assert!(held.len() <= limits.max);
            assert!(count(&|other| !(other.known && other.validated)) <= limits.max - limits.reserved);
            assert!(count(&|other| !other.validated) <= limits.soft);
            let of_source = count(&|other| other.validated && other.address == attempt.address);
            assert!(of_source <= limits.per_source);
        });
    }

    /// A known peer with a validated address always gets a handshake slot, whatever other senders
    /// do. The only exceptions are that known peers have filled the reserved slots, or that the
    /// peer has reached its per-source limit.
    #[test]
    fn known_peers_can_always_use_the_reserve(limits in limits(), steps in steps()) {
        run(limits, steps, |before, attempt, reception, _| {
            let known_has = before.all - before.strangers;
            if attempt.known && attempt.validated
                && known_has < limits.reserved && before.of_source < limits.per_source
            {
                assert_eq!(reception, Reception::Accept);
            }
            // A known peer can always validate its address.
            if attempt.known && !attempt.validated {
                assert!(matches!(reception, Reception::Accept | Reception::Retry));
            }
        });
    }

    /// An unvalidated address is never sent a refusal, so a spoofed packet cannot make this node
    /// send a refusal to a third party. A validated address is never asked to retry.
    #[test]
    fn unvalidated_is_never_refused_and_validated_is_never_retried(limits in limits(), steps in steps()) {
        run(limits, steps, |_, attempt, reception, _| {
            if attempt.validated {
                assert_ne!(reception, Reception::Retry);
            } else {
                assert_ne!(reception, Reception::Refuse);
            }
        });
    }

    #[test]
    fn releasing_all_slots_resets_the_counts(limits in limits(), steps in steps()) {
        let (mut places, held) = run(limits, steps, |_, _, _, _| {});
        for (_, place) in held {
            places.give_back(place);
        }
        assert_eq!((places.all, places.strangers, places.of_source.len()), (0, 0, 0));
    }
}
