//! The ways in which a client can propose commands: through a local replica or a remote group, with
//! or without a session.

use std::sync::Arc;
use std::time::Duration;

use quicraft::Error;
use quicraft_manager::{
    ClientSession, Group, GroupName, RemoteGroup, RequestError, RequestOptions,
};
use quicraft_transport::GroupId;
use tokio::time::Instant;

use super::app::ClientAccess;
use super::hosted::Hosted;
use crate::kv::{
    Command as _, Encoding, InSession, KvCommand, KvMachine, KvResponse, KvTypes, PricedTypes,
    Release, Request, SESSION_LIMITS, Version,
};
use crate::ledger::{Action, AnyShard, Outcome};

/// Proposes commands to one group from one node.
#[derive(Debug, Clone)]
pub struct Proposer {
    /// The group ID.
    pub group: u64,
    /// The node that the client is connected to.
    pub access: ClientAccess,
    route: AnyRoute,
}

#[derive(Debug, Clone)]
enum AnyRoute {
    One(Route<KvTypes>),
    Two(Route<PricedTypes>),
    Api(AnyShard),
}

#[derive(Debug, Clone)]
enum Route<C: Release> {
    Local(Group<C, KvMachine<C>>),
    Remote(RemoteGroup<C>),
    Session(Arc<ClientSession<C>>),
}

impl Proposer {
    /// Returns a proposer that uses the node's own replica.
    pub fn local(hosted: &Hosted, access: ClientAccess) -> Self {
        let route = match hosted {
            Hosted::One(it) => AnyRoute::One(Route::Local(it.group.clone())),
            Hosted::Two(it) => AnyRoute::Two(Route::Local(it.group.clone())),
            Hosted::Api(it) => AnyRoute::Api(it.shard.clone()),
        };
        let group = hosted.id();
        Self {
            group,
            access,
            route,
        }
    }

    /// Returns a proposer that needs no local replica, or `None` if the node does not know the
    /// group.
    pub fn remote(name: &GroupName, access: ClientAccess) -> Option<Self> {
        let (id, route) = match (access.app.api(), access.app.version) {
            (Some(node), _) => {
                let id = GroupId::new(node.manager().cluster_state().ok()?.groups.get(name)?.id);
                (id, AnyRoute::Api(AnyShard::of(node, name)?))
            }
            (None, Version::One) => {
                let remote = access.manager.placed(name).ok()?;
                (remote.far().id(), AnyRoute::One(Route::Remote(remote)))
            }
            (None, Version::Two) => {
                let remote = access.manager.placed(name).ok()?;
                (remote.far().id(), AnyRoute::Two(Route::Remote(remote)))
            }
        };
        let group = id.get();
        Some(Self {
            group,
            access,
            route,
        })
    }

    /// Opens a client session on the same route.
    ///
    /// # Errors
    ///
    /// See [`ClientSession::open`].
    pub async fn into_session(self, deadline: Instant) -> Result<Self, RequestError> {
        let route = match self.route {
            AnyRoute::One(route) => AnyRoute::One(route.into_session(deadline).await?),
            AnyRoute::Two(route) => AnyRoute::Two(route.into_session(deadline).await?),
            route @ AnyRoute::Api(_) => route,
        };
        Ok(Self { route, ..self })
    }

    /// Sets the timeout of the requests that go through the `quicraft` crate.
    #[must_use]
    pub fn with_timeout(self, timeout: Duration) -> Self {
        let route = match self.route {
            AnyRoute::Api(shard) => AnyRoute::Api(shard.with_timeout(timeout)),
            route => route,
        };
        Self { route, ..self }
    }

    /// Queries a register. Returns `None` if that fails, or if the shard has no queries.
    pub async fn query(&self, register: u64) -> Option<Option<u64>> {
        match &self.route {
            AnyRoute::Api(shard) => shard.query(register).await.ok(),
            _ => None,
        }
    }

    /// Returns whether this proposer has a session, whose commands have their own encoding.
    pub const fn has_session(&self) -> bool {
        matches!(
            self.route,
            AnyRoute::One(Route::Session(_)) | AnyRoute::Two(Route::Session(_))
        )
    }

    /// Returns whether a command is applied only once even if it is retried.
    pub const fn is_exactly_once(&self) -> bool {
        self.has_session() || matches!(self.route, AnyRoute::Api(_))
    }

    /// Proposes a command.
    ///
    /// # Errors
    ///
    /// See [`Group::propose`] and [`quicraft::Shard::propose`].
    pub async fn propose(
        &self,
        request: Request,
        encoding: Encoding,
        options: RequestOptions,
    ) -> Result<KvResponse, Error> {
        match &self.route {
            AnyRoute::One(route) => Ok(route.propose(request, encoding, options).await?),
            AnyRoute::Two(route) => Ok(route.propose(request, encoding, options).await?),
            AnyRoute::Api(shard) => {
                let change = Action::Change(KvCommand::new(request, encoding));
                match shard.propose(change).await? {
                    Outcome::Changed(response) => Ok(response),
                    other => panic!("a change got the response {other:?}"),
                }
            }
        }
    }
}

impl<C: Release> Route<C> {
    async fn into_session(self, deadline: Instant) -> Result<Self, RequestError> {
        let session = match &self {
            Self::Local(group) => ClientSession::open(group, SESSION_LIMITS, deadline).await?,
            Self::Remote(group) => {
                ClientSession::open_remote(group, SESSION_LIMITS, deadline).await?
            }
            Self::Session(_) => return Ok(self),
        };
        Ok(Self::Session(Arc::new(session)))
    }

    async fn propose(
        &self,
        request: Request,
        encoding: Encoding,
        options: RequestOptions,
    ) -> Result<KvResponse, RequestError> {
        let command = || C::D::of(KvCommand::new(request, encoding));
        let proposed = match self {
            Self::Local(group) => group.propose(command(), options).await,
            Self::Remote(group) => group.propose(command(), options).await,
            Self::Session(session) => {
                let command = |id| C::D::of(KvCommand::Session(InSession::Change { id, request }));
                session.propose(options.deadline, command).await
            }
        };
        Ok(proposed?.response)
    }
}
