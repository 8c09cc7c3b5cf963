//! Measures how long a link survives after its peer is removed, suspended or revoked, or the peer's
//! certificate expires.
//!
//! Each trial starts two nodes on real sockets, with a call pending in each direction. It ends when
//! neither end has a link, both calls have failed, and the evicted node has the close code. If the
//! code is fatal, that node must also have stopped dialling.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use quicraft_certs::{
    Audience, Authority, ClusterName, CredentialFiles, CredentialSettings, CredentialStore,
    Credentials, IssueOptions, IssuedNode, NodeId, Overwrite, StagedFiles, UnixTime,
};
use quicraft_tests::sim::{ECHO, Sink};
use quicraft_transport::close::{CloseClass, CloseCode};
use quicraft_transport::link::{CallLane, Request};
use quicraft_transport::{
    CallError, LinkState, LinkStatus, Registration, Roster, RosterEntry, Transport, TransportHandle,
};
use tokio::time::{Instant, sleep, timeout};

use crate::pair::{Failure, LIMIT, linked};

/// Options of the `eviction` benchmark.
#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Number of trials per cause.
    #[arg(long, default_value_t = 25, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    trials: u32,
    /// Fail if any trial takes this many milliseconds.
    #[arg(long, default_value_t = 1_000)]
    limit_ms: u64,
    /// Print the results as one JSON object on the last line.
    #[arg(long)]
    json: bool,
}

/// The evicting node (`HERE`) and the evicted node (`THERE`).
const HERE: u64 = 1;
const THERE: u64 = 2;

/// How long the pending calls are held, in milliseconds. This is longer than any trial.
const UNANSWERED: u16 = 60_000;

/// Lifetime of a certificate that is meant to expire, in seconds. It leaves time for a handshake.
const SHORT_LIFE: u64 = 4;

/// Number of concurrent trials for causes that wait on a timer.
const TOGETHER: usize = 5;

/// Delay between the starts of concurrent trials, so that they hit the timer at different phases.
const STAGGER: Duration = Duration::from_millis(130);

/// The reason for an eviction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Cause {
    Removal,
    Suspension,
    /// The application reloads the CRL explicitly.
    Revocation,
    /// The CRL file is replaced, and the transport notices the change.
    RevocationFile,
    Expiry,
}

impl Cause {
    const ALL: [Self; 5] = [
        Self::Removal,
        Self::Suspension,
        Self::Revocation,
        Self::RevocationFile,
        Self::Expiry,
    ];

    const fn code(self) -> CloseCode {
        match self {
            Self::Removal => CloseCode::Removed,
            Self::Suspension => CloseCode::Suspended,
            Self::Revocation | Self::RevocationFile => CloseCode::Revoked,
            Self::Expiry => CloseCode::CertificateExpired,
        }
    }

    const fn at_once(self) -> usize {
        match self {
            // These causes mostly wait on a timer, so their trials can overlap.
            Self::Expiry | Self::RevocationFile => TOGETHER,
            _ => 1,
        }
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Removal => "removal",
            Self::Suspension => "suspension",
            Self::Revocation => "revocation",
            Self::RevocationFile => "revocation-file",
            Self::Expiry => "expiry",
        })
    }
}

/// Runs the trials for each cause, and checks the worst time against the limit.
pub(crate) async fn run(options: Options) -> Result<(), Failure> {
    let took = all_trials(options.trials).await?;
    let worst = took.values().flatten().max().copied().unwrap_or_default();
    let millis = |took: Duration| took.as_secs_f64() * 1e3;
    println!("time until an evicted peer's link is closed, ms");
    println!("{:>16} {:>7} {:>8} {:>8}", "", "trials", "median", "worst");
    let mut causes = BTreeMap::new();
    for (cause, took) in &took {
        let median = took.get(took.len() / 2).copied().unwrap_or_default();
        let worst = took.last().copied().unwrap_or_default();
        let (median, worst) = (millis(median), millis(worst));
        println!(
            "{cause:>16} {:>7} {median:>8.1} {worst:>8.1}",
            took.len(),
            cause = cause.to_string()
        );
        let figures = serde_json::json!({
            "trials": took.len(), "median_ms": median, "worst_ms": worst,
        });
        causes.insert(cause.to_string(), figures);
    }
    if options.json {
        let json = serde_json::json!({
            "trials": took.values().map(Vec::len).sum::<usize>(),
            "worst_ms": millis(worst),
            "limit_ms": options.limit_ms,
            "causes": causes,
        });
        println!("{json}");
    }
    if worst >= Duration::from_millis(options.limit_ms) {
        return Err(format!("slowest trial: {worst:?}, limit: {} ms", options.limit_ms).into());
    }
    Ok(())
}

/// Returns the sorted durations of all trials for each cause.
async fn all_trials(trials: u32) -> Result<BTreeMap<Cause, Vec<Duration>>, Failure> {
    let authority = Authority::new(ClusterName::new("bench.example")?)?;
    let numbers: Vec<u32> = (0..trials).collect();
    let mut all = BTreeMap::new();
    for cause in Cause::ALL {
        let mut took = Vec::new();
        for together in numbers.chunks(cause.at_once()) {
            let trials = together.iter().zip(0..).map(|(number, place)| {
                let trial = trial(&authority, cause, place * STAGGER);
                async move {
                    let took = timeout(LIMIT, trial).await?;
                    took.map_err(|error| Failure::from(format!("{cause} {number}: {error}")))
                }
            });
            took.extend(try_join_all(trials).await?);
        }
        took.sort_unstable();
        all.insert(cause, took);
    }
    Ok(all)
}

/// Connects two nodes, evicts one, and returns how long its link survived.
async fn trial(
    authority: &Authority,
    cause: Cause,
    begins_after: Duration,
) -> Result<Duration, Failure> {
    sleep(begins_after).await;
    let mut options = IssueOptions::default();
    if cause == Cause::Expiry {
        options.not_after = Some(seconds_later(authority.now(), SHORT_LIFE));
    }
    let issued = authority.issue_with(NodeId::new(THERE)?, &options)?;
    let folder = tempfile::tempdir()?;
    let mut files = authority.issue(NodeId::new(HERE)?)?.write(folder.path())?;
    let list = folder.path().join("crl.pem");
    std::fs::write(&list, authority.crl(&[])?)?;
    files = files.with_crl(&list);

    let here = End::start(Credentials::load(&files, &CredentialSettings::default())?)?;
    if cause == Cause::RevocationFile {
        let settings = CredentialSettings::default();
        here.transport.follow_credentials(files.clone(), settings);
    }
    let there = End::start(issued.credentials(authority)?)?;
    here.meet(&there)?;
    there.meet(&here)?;
    linked(&here.transport, there.transport.node_id()).await?;
    linked(&there.transport, here.transport.node_id()).await?;

    let (from_here, from_there) = (
        here.unanswered(there.transport.node_id()),
        there.unanswered(here.transport.node_id()),
    );
    let evicted = async {
        // Wait until both calls are in flight.
        for (end, peer) in [(&here, THERE), (&there, HERE)] {
            end.until(peer, |link| link.in_flight == 1).await?;
        }
        let since = evict(&here, cause, authority, &issued, &files).await?;
        here.until(THERE, |link| link.links == 0).await?;
        there
            .until(HERE, |link| is_evicted(link, cause.code()))
            .await?;
        Ok::<_, Failure>(since)
    };
    let (since, here_cut, there_cut) = tokio::try_join!(evicted, from_here, from_there)?;
    for cut in [here_cut, there_cut] {
        if !matches!(cut, CallError::Cut { .. }) {
            return Err(format!("expected the call to be aborted, got {cut:?}").into());
        }
    }
    Ok(since.elapsed())
}

/// Evicts the other node, and returns the time at which it lost its authorization.
async fn evict(
    here: &End,
    cause: Cause,
    authority: &Authority,
    issued: &IssuedNode,
    files: &CredentialFiles,
) -> Result<Instant, Failure> {
    let peer = NodeId::new(THERE)?;
    match cause {
        Cause::Removal => {
            let now = Instant::now();
            here.transport.roster().remove(peer);
            Ok(now)
        }
        Cause::Suspension => {
            let now = Instant::now();
            if here.transport.suspend_peer(peer) {
                Ok(now)
            } else {
                Err("the peer to suspend is not in the roster".into())
            }
        }
        Cause::Revocation | Cause::RevocationFile => {
            let list = files.crl.as_deref().ok_or("no CRL file is configured")?;
            let mut staged = StagedFiles::new(Overwrite::Replace);
            let revoked = authority.crl(&[issued.serial().clone()])?;
            staged.add(list, &revoked, Audience::Everybody)?;
            staged.commit()?;
            let now = Instant::now();
            if cause == Cause::Revocation {
                let settings = CredentialSettings::default();
                here.transport.reload_credentials(files, &settings).await?;
            }
            Ok(now)
        }
        Cause::Expiry => {
            let last = issued.certificate().not_after();
            let store = here.transport.credentials();
            if store.now().as_secs() > last {
                return Err(
                    "the certificate expired before the trial began; the machine is too slow"
                        .into(),
                );
            }
            // Certificate times have a resolution of one second, so wait for the clock to tick
            // over.
            while store.now().as_secs() <= last {
                sleep(Duration::from_millis(1)).await;
            }
            Ok(Instant::now())
        }
    }
}

/// Returns whether the evicted node has no link, has received `code`, and is backing off exactly if
/// the code is fatal.
fn is_evicted(link: &LinkStatus, code: CloseCode) -> bool {
    let told = link.last_close.as_ref().and_then(|close| close.code) == Some(code);
    let fatal = code.class() == CloseClass::Fatal;
    link.links == 0 && told && matches!(link.state, LinkState::Parked(_)) == fatal
}

fn seconds_later(now: UnixTime, seconds: u64) -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_secs(now.as_secs() + seconds))
}

/// One of the two nodes.
struct End {
    transport: Transport,
    _serving: Registration,
}

impl End {
    fn start(credentials: Credentials) -> Result<Self, Failure> {
        let transport = Transport::builder(CredentialStore::new(credentials))
            .bind("127.0.0.1:0".parse()?)
            .roster(Roster::closed())
            .start()?;
        let serving = transport.register(ECHO, Arc::new(Sink::new(1)))?;
        Ok(Self {
            transport,
            _serving: serving,
        })
    }

    fn meet(&self, other: &Self) -> Result<(), Failure> {
        let address = other.transport.local_addr().ok_or("no address")?.into();
        let entry = RosterEntry::new(other.transport.node_id(), vec![address]);
        Ok(self.transport.roster().insert(entry)?)
    }

    /// Makes a call that gets no response, and returns the error that ends it.
    async fn unanswered(&self, peer: NodeId) -> Result<CallError, Failure> {
        let peer = self.transport.peer(peer);
        let request = Request::new(ECHO, UNANSWERED, "x".into());
        let called = peer.call(CallLane::Call, request, Instant::now() + LIMIT);
        match called.await {
            Err(cut) => Ok(cut),
            Ok(_) => Err("the pending call unexpectedly got a response".into()),
        }
    }

    /// Waits until the link status of `peer` satisfies `wanted`.
    async fn until(&self, peer: u64, wanted: impl Fn(&LinkStatus) -> bool) -> Result<(), Failure> {
        let (handle, peer): (TransportHandle, _) = (self.transport.handle(), NodeId::new(peer)?);
        let mut events = handle.events();
        while !wanted(&handle.peer(peer).status()) {
            // Poll as well: starting a call emits no event, and an event can precede the status
            // change.
            drop(timeout(GLANCE, events.recv()).await);
        }
        Ok(())
    }
}

/// Interval between status polls.
const GLANCE: Duration = Duration::from_millis(2);

#[cfg(test)]
mod tests {
    use super::*;

    /// The guarantee is one second, which the simulation tests check exactly. The extra time allows
    /// for a machine that is running other tests concurrently.
    const BUSY: Duration = Duration::from_secs(1 + 2);

    #[tokio::test]
    async fn link_closes_soon_after_eviction() {
        let took = all_trials(3).await.expect("trials");
        assert_eq!(took.len(), Cause::ALL.len());
        for (cause, took) in took {
            assert_eq!(took.len(), 3);
            assert!(took.iter().all(|took| *took < BUSY), "{cause}: {took:?}");
        }
    }
}
