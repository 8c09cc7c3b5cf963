//! Links use Quicraft's own crypto provider, independent of the process-wide rustls default.

use rustls::crypto::CryptoProvider;

use crate::*;

const ROUND_TRIP: Duration = Duration::from_millis(10);

/// The default provider can be set only once, so it must remain available to the application.
#[tokio::test(start_paused = true)]
async fn the_default_provider_of_the_process_stays_unset() {
    let cluster = SimCluster::start(SimSpec::new(2, 0, ROUND_TRIP)).await;
    cluster.linked().await;
    assert!(CryptoProvider::get_default().is_none());
}

/// Traffic recorded today cannot be decrypted by a future quantum computer.
#[cfg(feature = "aws-lc-rs")]
#[tokio::test(start_paused = true)]
async fn the_key_exchange_of_a_link_is_post_quantum() {
    use quinn_proto::crypto::rustls::HandshakeData;
    use rustls::NamedGroup;

    let (_cluster, stranger) = SimCluster::with_stranger(SimSpec::new(2, 0, ROUND_TRIP)).await;
    let connection = stranger.connect(address(1)).await.expect("TLS");
    let data = connection.handshake_data().expect("TLS is done");
    let data = data.downcast::<HandshakeData>().expect("it is rustls");
    assert_eq!(
        data.negotiated_key_exchange_group,
        NamedGroup::X25519MLKEM768
    );
}
