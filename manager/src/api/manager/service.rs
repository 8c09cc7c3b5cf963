//! Serves control requests from other nodes. The service holds only weak references, so leaving the
//! service registered does not keep the manager or the cluster alive.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use quicraft_transport::internal::{Codec as _, RaftCodec};
use quicraft_transport::service::{CallContext, Service};
use quicraft_transport::{Refusal, RefusalCode};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use super::{RaftManager, Shared};
use crate::cluster::inspection::broadcast::{self, Act};
use crate::cluster::inspection::exports::Exports;
use crate::cluster::join::admission;
use crate::cluster::operations::repair::RepairService;
use crate::cluster::settings::releases;
use crate::cluster::{ClusterRuntime, evidence, whereabouts};
use crate::requests::control::{Close, method};
use crate::requests::forward;

/// The control service of this node.
pub(super) struct ControlService {
    manager: Weak<Shared>,
    runtime: Weak<ClusterRuntime>,
    exports: Arc<Exports>,
}

impl ControlService {
    pub(super) fn new(manager: &RaftManager, runtime: Weak<ClusterRuntime>) -> Self {
        Self {
            manager: Arc::downgrade(&manager.shared),
            runtime,
            exports: Arc::default(),
        }
    }
}

impl Service for ControlService {
    fn call(
        &self,
        context: CallContext,
        body: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        let runtime = self.runtime.upgrade();
        let exports = Arc::clone(&self.exports);
        let manager = self.manager.upgrade().map(|shared| RaftManager { shared });
        async move {
            let (Some(manager), Some(runtime)) = (manager, runtime) else {
                return Err(Refusal::new(
                    RefusalCode::Stopped,
                    "this node's manager has shut down",
                ));
            };
            let cluster = &runtime.cluster;
            let deadline = context.deadline;
            let from = context.from.node().get();
            if matches!(context.method, method::IDENTITY | method::SEAT) {
                releases::check_joiner(cluster, from).map_err(not_now)?;
            }

            match context.method {
                method::IDENTITY => encoded(&admission::identify(cluster, from, deadline).await),
                method::SEAT => {
                    let registered = admission::register(cluster, from, deadline).await;
                    encoded(&registered.map_err(not_now)?)
                }
                method::CLOSE => {
                    let close: Close = decoded(&body)?;
                    let closed = runtime.replicas.close(&close, deadline).await;
                    encoded(&closed.map_err(not_now)?)
                }
                method::ACT => {
                    let act: Act = decoded(&body)?;
                    let acted =
                        broadcast::act_locally(&cluster.local, &act.groups, act.action, deadline);
                    encoded(&acted.await)
                }
                method::NEIGHBOURS => match runtime.roster.neighbours() {
                    Some(neighbours) => encoded(&neighbours),
                    None => Err(not_now("the meta group is not running")),
                },
                method::STATUS => encoded(&manager.report()),
                method::SNAPSHOT => {
                    let request = decoded(&body)?;
                    encoded(&exports.serve(&cluster.local, from, request, deadline).await)
                }
                method::LINKS => {
                    let doubted = decoded(&body)?;
                    encoded(&manager.monitor().checked_links(&doubted, deadline).await)
                }
                method::CLOCK => encoded(&manager.clock().reading()),
                method::SIZES => encoded(&runtime.replicas.sizes().await),
                method::INSPECT | method::BACKUP_CONTENTS | method::TAKE_OVER => {
                    serve_repair(&runtime.membership.repairs, &context, &body).await
                }
                method::HOLDING => {
                    let (name, id) = decoded(&body)?;
                    encoded(&runtime.replicas.holding(&name, id, deadline).await)
                }
                method::CONDITION => {
                    let condition = cluster.peers().own_condition().for_version(context.version);
                    let report = manager.monitor().peer_report();
                    encoded(&(report, &condition, &condition.doubts))
                }
                method::WHEREABOUTS => encoded(&whereabouts(cluster.transport(), decoded(&body)?)),
                method::DIAGNOSTICS => {
                    let name: String = decoded(&body)?;
                    encoded(&manager.diagnostic_file(&name))
                }
                method::EVIDENCE => encoded(&evidence::describe(cluster)),
                method::OPENED => {
                    let opened = runtime.replicas.opened(&decoded(&body)?, deadline).await;
                    encoded(&opened.map_err(not_now)?)
                }
                method::VITALS => vitals(&manager, deadline).await,
                other => Err(Refusal::new(
                    RefusalCode::UnknownMethod,
                    format!("the control service has no method {other}"),
                )),
            }
        }
        .boxed()
    }
}

async fn vitals(manager: &RaftManager, deadline: Instant) -> Result<Bytes, Refusal> {
    let mut vitals = manager.monitor().vitals();
    vitals.data_bytes = manager.data_bytes(deadline).await;
    encoded(&vitals)
}

/// Serves one of the three requests of a repair.
async fn serve_repair(
    repairs: &Arc<RepairService>,
    context: &CallContext,
    body: &[u8],
) -> Result<Bytes, Refusal> {
    match context.method {
        method::INSPECT => {
            let inspected = repairs.inspect(&decoded(body)?, context.deadline).await;
            let inspection = inspected.map_err(not_now)?;
            encoded(&(&inspection, inspection.outvoted()))
        }
        method::BACKUP_CONTENTS => {
            let contents = repairs
                .backup_contents(decoded(body)?, context.deadline)
                .await;
            encoded(&contents.map_err(not_now)?)
        }
        _ => {
            let (request, newest) = decoded(body)?;
            let taken = repairs.take_over(request, newest).await;
            encoded(&taken.map_err(not_now)?)
        }
    }
}

fn not_now(why: impl std::fmt::Display) -> Refusal {
    Refusal::new(RefusalCode::Busy, why.to_string())
}

fn decoded<T: DeserializeOwned>(body: &[u8]) -> Result<T, Refusal> {
    RaftCodec::decode(body)
        .map_err(|error| Refusal::new(RefusalCode::Undecodable, error.to_string()))
}

fn encoded(response: &impl Serialize) -> Result<Bytes, Refusal> {
    forward::encoded(response)
        .map_err(|error| Refusal::new(RefusalCode::Internal, error.to_string()))
}
