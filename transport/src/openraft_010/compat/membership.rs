//! Abstracts over the membership type. openraft 0.10.0-alpha.37 has one fixed membership type,
//! whereas 0.10.2 lets the type config choose the type.

use std::any::{Any, TypeId};
use std::collections::BTreeMap;
use std::marker::PhantomData;

use openraft::type_config::alias::{NodeIdOf, NodeOf};
use openraft::{ChangeMembers, Membership, RaftTypeConfig};

type Standard<C> = Membership<NodeIdOf<C>, NodeOf<C>>;
type StandardEdit<C> = ChangeMembers<NodeIdOf<C>, NodeOf<C>>;

type MembershipOf<C> = Standard<C>;
type MembershipEditOf<C> = StandardEdit<C>;

/// Provides the membership types that a type config uses.
pub trait MembershipTypes {
    /// The type in which a membership is stored in log entries and reported in metrics.
    type Stored;
    /// The type that describes a membership change, as passed to `Raft::change_membership`.
    type Edit;
}

const _: () = {
    // On 0.10.2, this import shadows the fallbacks `MembershipOf` and `MembershipEditOf` above.
    use openraft::type_config::alias::*;

    impl<C: RaftTypeConfig> MembershipTypes for C {
        type Stored = MembershipOf<C>;
        type Edit = MembershipEditOf<C>;
    }
};

type Stored<C> = <C as MembershipTypes>::Stored;
type Edit<C> = <C as MembershipTypes>::Edit;

/// A token which proves that the type config `C` uses openraft's own majority-based membership type
/// rather than a custom type.
#[derive(Clone, Copy, Debug)]
pub struct StandardMembership<C>(PhantomData<fn() -> C>);

#[expect(clippy::expect_used, reason = "`check` has compared the types")]
impl<C: RaftTypeConfig> StandardMembership<C> {
    /// Checks that `C` uses openraft's own membership types. Returns `None` if `C` has a custom
    /// `Membership` or `MembershipEdit` type.
    pub fn check() -> Option<Self> {
        let actual = TypeId::of::<(Stored<C>, Edit<C>)>();
        let standard = TypeId::of::<(Standard<C>, StandardEdit<C>)>();
        if actual != standard {
            return None;
        }
        Some(Self(PhantomData))
    }

    /// Casts `membership` to openraft's own `Membership` type.
    pub fn get(self, membership: &Stored<C>) -> &Standard<C> {
        let membership: &dyn Any = membership;
        membership.downcast_ref().expect("the types are equal")
    }

    /// Converts `change` into the argument of `Raft::change_membership`.
    pub fn edit(self, change: StandardEdit<C>) -> Edit<C> {
        cast(change).expect("the types are equal")
    }

    /// Converts `voters` into the argument of `Raft::initialize`.
    pub fn initial(self, voters: BTreeMap<C::NodeId, C::Node>) -> initial::Argument<C> {
        let membership = Standard::<C>::from(voters.clone());
        // The alpha takes the map of voters, and 0.10.2 takes the membership.
        cast(voters)
            .or_else(|| cast(membership))
            .expect("the types are equal")
    }
}

fn cast<T: Any>(value: impl Any) -> Option<T> {
    let value: Box<dyn Any> = Box::new(value);
    value.downcast().ok().map(|value| *value)
}

/// Defines the argument type of `Raft::initialize`, which is a map of nodes in openraft
/// 0.10.0-alpha.37 and a membership in 0.10.2.
#[expect(unnameable_types, reason = "callers only pass the argument on")]
mod initial {
    use super::{BTreeMap, NodeIdOf, NodeOf, RaftTypeConfig};

    type MembershipOf<C> = BTreeMap<NodeIdOf<C>, NodeOf<C>>;

    pub(super) type Argument<C> = <C as Initial>::Argument;

    pub trait Initial {
        type Argument;
    }

    const _: () = {
        // On 0.10.2, this import shadows the fallback `MembershipOf` above.
        use openraft::type_config::alias::*;

        impl<C: RaftTypeConfig> Initial for C {
            type Argument = MembershipOf<C>;
        }
    };
}
