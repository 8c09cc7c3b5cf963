//! Serves control requests from other nodes. The service holds only a weak reference to the
//! cluster, so leaving the service registered does not keep the cluster alive.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use quicraft_transport::openraft_010::{Codec as _, RaftCodec};
use quicraft_transport::service::{CallContext, Service};
use quicraft_transport::{Refusal, RefusalCode};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::wire::{Act, Close, method};
use crate::backup::Exports;
use crate::cluster::Cluster;
use crate::forward;

/// The control service of this node.
pub(crate) struct ControlService {
    cluster: Weak<Cluster>,
    exports: Arc<Exports>,
}

impl ControlService {
    pub(crate) fn new(cluster: Weak<Cluster>) -> Self {
        let exports = Arc::default();
        Self { cluster, exports }
    }
}

impl Service for ControlService {
    fn call(
        &self,
        context: CallContext,
        body: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        let (cluster, exports) = (self.cluster.upgrade(), Arc::clone(&self.exports));
        async move {
            let stopped =
                || Refusal::new(RefusalCode::Stopped, "this node's manager has shut down");
            let cluster = cluster.ok_or_else(stopped)?;
            let from = context.from.node().get();
            if matches!(context.method, method::IDENTITY | method::SEAT) {
                let checked = cluster.check_newcomer(from, context.version);
                checked.map_err(not_now)?;
            }
            match context.method {
                method::IDENTITY => encoded(&cluster.identify(from, context.deadline).await),
                method::SEAT => {
                    let seated = cluster.seat(from, context.deadline).await;
                    encoded(&seated.map_err(not_now)?)
                }
                method::CLOSE => {
                    let close: Close = decoded(&body)?;
                    let closed = cluster.close_group(&close, context.deadline).await;
                    encoded(&closed.map_err(not_now)?)
                }
                method::ACT => {
                    let act: Act = decoded(&body)?;
                    let manager = cluster.manager();
                    let acted = manager.act_here(&act.groups, act.action, context.deadline);
                    encoded(&acted.await)
                }
                method::NEIGHBOURS => {
                    let starting =
                        || Refusal::new(RefusalCode::Busy, "the meta group is not running");
                    encoded(&cluster.neighbours().ok_or_else(starting)?)
                }
                method::STATUS => encoded(&cluster.manager().report()),
                method::SNAPSHOT => {
                    let (manager, request) = (cluster.manager(), decoded(&body)?);
                    encoded(
                        &exports
                            .serve(manager, from, request, context.deadline)
                            .await,
                    )
                }
                method::LINKS => {
                    let (manager, doubted) = (cluster.manager(), decoded(&body)?);
                    encoded(&manager.checked_links(&doubted, context.deadline).await)
                }
                method::HEALTH => encoded(&cluster.manager().probe_response()),
                other => Err(Refusal::new(
                    RefusalCode::UnknownMethod,
                    format!("the control service has no method {other}"),
                )),
            }
        }
        .boxed()
    }
}

fn not_now(why: impl std::fmt::Display) -> Refusal {
    Refusal::new(RefusalCode::Busy, why.to_string())
}

fn decoded<T: DeserializeOwned>(body: &[u8]) -> Result<T, Refusal> {
    RaftCodec::decode(body)
        .map_err(|error| Refusal::new(RefusalCode::Undecodable, error.to_string()))
}

fn encoded(answer: &impl Serialize) -> Result<Bytes, Refusal> {
    forward::encoded(answer).map_err(|error| Refusal::new(RefusalCode::Internal, error.to_string()))
}
