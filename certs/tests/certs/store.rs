//! Tests for replacing the credentials in a `CredentialStore`.

use std::sync::Arc;
use std::time::Duration;

use quicraft_certs::{
    Authority, ClusterName, CredentialStore, Credentials, NodeId, ReplaceError, WallClock,
};

use crate::odd::{CLUSTER, DAY, NOW, at};

struct Fixture {
    clock: WallClock,
    authority: Authority,
}

impl Fixture {
    fn new(cluster: &str) -> Self {
        let clock = WallClock::manual(at(NOW));
        let cluster = ClusterName::new(cluster).unwrap();
        Self {
            authority: Authority::with_clock(cluster, clock.clone()).unwrap(),
            clock,
        }
    }

    fn credentials(&self, id: u64) -> Credentials {
        let issued = self.authority.issue(NodeId::new(id).unwrap()).unwrap();
        issued.credentials(&self.authority).unwrap()
    }
}

#[test]
fn expiries_cover_the_certificate_and_its_ca() {
    let credentials = Fixture::new(CLUSTER).credentials(7);
    let [certificate, authority] = credentials.expiries()[..] else {
        panic!("{:?}", credentials.expiries());
    };
    assert_eq!(
        [certificate, authority].map(|expiry| expiry.part.label()),
        ["certificate", "ca"]
    );
    assert_eq!(certificate.at, credentials.not_after());
    assert!((credentials.renewal_due() + DAY..certificate.at).contains(&certificate.warns_from));
    assert!(authority.at > NOW + 3_000 * DAY);
}

#[test]
fn replacement_must_have_the_same_identity() {
    let fixture = Fixture::new(CLUSTER);
    let store = CredentialStore::new(fixture.credentials(7));
    let first = store.current();
    assert_eq!(store.generation(), 1);

    for other in [
        fixture.credentials(8),
        Fixture::new("other.example").credentials(7),
    ] {
        let found = other.identity().clone();
        match store.replace(other) {
            Err(ReplaceError::OtherIdentity { own, found: named }) => {
                assert_eq!((own, named), (store.identity(), found));
            }
            other => panic!("{other:?}"),
        }
        assert!(
            Arc::ptr_eq(&store.current(), &first),
            "the previous credentials must remain in use"
        );
        assert_eq!(store.generation(), 1);
    }

    store.replace(fixture.credentials(7)).unwrap();
    assert_eq!(store.generation(), 2);
    assert_ne!(store.current().not_after(), 0);
    assert!(!Arc::ptr_eq(&store.current(), &first));
}

#[test]
fn replacement_that_expired_after_loading_is_refused() {
    let fixture = Fixture::new(CLUSTER);
    let store = CredentialStore::new(fixture.credentials(7));
    let loaded_long_ago = fixture.credentials(7);
    fixture.clock.advance(Duration::from_secs(90 * DAY + 1));
    assert_eq!(store.now(), at(NOW + 90 * DAY + 1));
    let refused = store.replace(loaded_long_ago);
    assert!(
        matches!(refused, Err(ReplaceError::NotValid(_))),
        "{refused:?}"
    );
    assert_eq!(store.generation(), 1);
    store.replace(fixture.credentials(7)).unwrap();
}

#[test]
fn concurrent_replacements_each_increment_the_generation() {
    let fixture = Fixture::new(CLUSTER);
    let store = CredentialStore::new(fixture.credentials(7));
    let renewed: Vec<Credentials> = (0..8).map(|_| fixture.credentials(7)).collect();
    std::thread::scope(|scope| {
        for credentials in renewed {
            let store = &store;
            scope.spawn(move || store.replace(credentials).unwrap());
        }
    });
    assert_eq!(store.generation(), 9);
}

#[test]
fn renewal_is_due_after_two_thirds_of_the_validity_period() {
    let fixture = Fixture::new(CLUSTER);
    let credentials = fixture.credentials(7);
    let begin = NOW - 5 * 60;
    let end = NOW + 90 * DAY;
    assert_eq!(credentials.not_after(), end);
    assert_eq!(credentials.renewal_due(), begin + (end - begin) / 3 * 2);
}

#[test]
fn debug_output_omits_private_keys() {
    let fixture = Fixture::new(CLUSTER);
    let issued = fixture.authority.issue(NodeId::new(7).unwrap()).unwrap();
    let key: Vec<&str> = issued.key_pem().lines().collect();
    let shown = format!(
        "{:?}{issued:?}{:?}",
        fixture.authority,
        issued.credentials(&fixture.authority).unwrap()
    );
    assert!(!shown.contains(key[1]), "{shown}");
    assert!(shown.contains("[elided]"));
}
