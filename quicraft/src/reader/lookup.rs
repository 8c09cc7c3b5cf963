//! Finds a shard in the cluster state that a backup or a stopped node has. This module does no I/O.

use quicraft_manager::{GroupName, MetaState, ShardFamily};

use super::error::ReadError;

/// The way in which a shard is chosen from its set.
#[derive(Clone, Copy, Debug)]
pub(super) enum Selector<'a> {
    Number(u32),
    Key(&'a [u8]),
    Name(&'a str),
}

/// Returns the group of the shard that `selector` chooses from `set`.
pub(super) fn find(
    cluster: &MetaState,
    set: &str,
    selector: Selector<'_>,
) -> Result<GroupName, ReadError> {
    let no_set = || ReadError::NoSet {
        set: set.to_owned(),
    };
    let numbered = |number| GroupName::parse(&format!("{set}/{number}")).map_err(|_| no_set());
    let mut groups = cluster.groups.range(numbered(0)?..=numbered(u32::MAX)?);
    let (last, _) = groups.next_back().ok_or_else(no_set)?;

    let number = match selector {
        Selector::Number(number) => number,
        Selector::Key(_) if cluster.shard_name(last).is_some() => {
            return Err(ReadError::NotKeyed {
                set: set.to_owned(),
            });
        }
        Selector::Key(key) => {
            // The last shard is created first, so its number gives the size of the set.
            let count = last.shard().unwrap_or(0).saturating_add(1);
            let keys = ShardFamily::new(set, count).map_err(|_| no_set())?;
            keys.shard_of(key)
        }
        Selector::Name(name) => {
            return cluster
                .named_shard(set, name)
                .ok_or_else(|| ReadError::NoName {
                    set: set.to_owned(),
                    name: name.to_owned(),
                });
        }
    };

    let group = numbered(number)?;
    if !cluster.groups.contains_key(&group) {
        return Err(ReadError::NoShard {
            set: set.to_owned(),
            number,
        });
    }
    Ok(group)
}
