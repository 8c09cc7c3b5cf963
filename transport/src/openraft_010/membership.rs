//! Gives access to openraft's own membership type, which a type config may replace with another.

use std::any::{Any, TypeId};
use std::collections::BTreeMap;
use std::marker::PhantomData;

use openraft::type_config::alias::{NodeIdOf, NodeOf};
use openraft::{ChangeMembers, Membership, RaftTypeConfig};

type Standard<C> = Membership<NodeIdOf<C>, NodeOf<C>>;
type StandardEdit<C> = ChangeMembers<NodeIdOf<C>, NodeOf<C>>;

/// A token which proves that the type config `C` uses openraft's own majority-based membership type
/// rather than a custom type. It is public only for `quicraft-manager`.
#[derive(Clone, Copy, Debug)]
pub struct StandardMembership<C>(PhantomData<fn() -> C>);

#[expect(
    clippy::expect_used,
    clippy::missing_panics_doc,
    reason = "`check` has compared the types"
)]
impl<C: RaftTypeConfig> StandardMembership<C> {
    /// Checks that `C` uses openraft's own membership types. Returns `None` if `C` has a custom
    /// `Membership` or `MembershipEdit` type.
    pub fn check() -> Option<Self> {
        let actual = TypeId::of::<(C::Membership, C::MembershipEdit)>();
        let standard = TypeId::of::<(Standard<C>, StandardEdit<C>)>();
        if actual != standard {
            return None;
        }
        Some(Self(PhantomData))
    }

    /// Casts `membership` to openraft's own `Membership` type.
    pub fn get(self, membership: &C::Membership) -> &Standard<C> {
        let membership: &dyn Any = membership;
        membership.downcast_ref().expect("the types are equal")
    }

    /// Converts `change` into the argument of `Raft::change_membership`.
    pub fn edit(self, change: StandardEdit<C>) -> C::MembershipEdit {
        cast(change).expect("the types are equal")
    }

    /// Returns the membership that consists of `voters`.
    pub fn initial(self, voters: BTreeMap<C::NodeId, C::Node>) -> C::Membership {
        cast(Standard::<C>::from(voters)).expect("the types are equal")
    }
}

fn cast<T: Any>(value: impl Any) -> Option<T> {
    let value: Box<dyn Any> = Box::new(value);
    value.downcast().ok().map(|value| *value)
}
