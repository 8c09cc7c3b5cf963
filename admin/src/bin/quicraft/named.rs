//! The commands that list and delete named shards.

use quicraft_admin::internal::NamedShard;
use reqwest::Method;
use serde_json::json;

use crate::session::{Failure, Session, table};

/// Returns the named shards of all sets, in the order of their groups.
pub(crate) async fn all(session: &Session) -> Result<Vec<NamedShard>, Failure> {
    session.get("/admin/named-shards").await
}

pub(crate) async fn list(session: &Session, set: Option<&str>) -> Result<(), Failure> {
    let mut shards = all(session).await?;
    shards.retain(|shard| set.is_none_or(|set| shard.group.family() == set));
    let rows = shards
        .iter()
        .map(|shard| [shard.group.to_string(), format!("{:?}", shard.name)]);
    session.print(&shards, &table(["GROUP", "NAME"], rows))
}

pub(crate) async fn delete(session: &Session, set: &str, name: &str) -> Result<(), Failure> {
    let shards = all(session).await?;
    let is_chosen = |shard: &&NamedShard| shard.group.family() == set && shard.name == name;
    let Some(NamedShard { group, .. }) = shards.iter().find(is_chosen) else {
        return Err(Failure::Problem(format!(
            "the set {set:?} has no shard named {name:?}; see `quicraft shards list`"
        )));
    };
    session.confirm(&format!(
        "This permanently deletes the shard {name:?} ({group}), and all its data."
    ))?;
    let body = json!({ "group": group });
    let deleted = session
        .change(Method::POST, "/admin/named-shards/delete", body)
        .await?;
    let text = format!("The shard {name:?} ({group}) has been deleted.");
    session.print(&deleted, &text)
}
