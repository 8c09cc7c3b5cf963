//! The commands that list and delete named shards.

use quicraft_admin::internal::NamedShard;
use reqwest::Method;
use serde_json::json;

use crate::session::{Failure, Session, table};

/// Returns the named shards of all sets, in the order of their groups.
pub(crate) async fn all(session: &Session) -> Result<Vec<NamedShard>, Failure> {
    session.get("/admin/named-shards").await
}

/// Puts a shard's name in quotes. Unlike `Debug`, this keeps combining marks, so that a name in any
/// script can be read and copied.
pub(crate) fn quoted(name: &str) -> String {
    format!("\"{}\"", name.escape_debug()).replace("\\'", "'")
}

pub(crate) async fn list(session: &Session, set: Option<&str>) -> Result<(), Failure> {
    let mut shards = all(session).await?;
    shards.retain(|shard| set.is_none_or(|set| shard.group.family() == set));
    let rows = shards
        .iter()
        .map(|shard| [shard.group.to_string(), quoted(&shard.name)]);
    session.print(&shards, &table(["GROUP", "NAME"], rows))
}

pub(crate) async fn delete(session: &Session, set: &str, name: &str) -> Result<(), Failure> {
    let shards = all(session).await?;
    let shown = quoted(name);
    let is_chosen = |shard: &&NamedShard| shard.group.family() == set && shard.name == name;
    let Some(NamedShard { group, .. }) = shards.iter().find(is_chosen) else {
        return Err(Failure::Problem(format!(
            "the set {set:?} has no shard named {shown}; see `quicraft shards list`"
        )));
    };
    session.confirm(&format!(
        "This permanently deletes the shard {shown} ({group}), and all its data."
    ))?;
    let body = json!({ "group": group });
    let deleted = session
        .change(Method::POST, "/admin/named-shards/delete", body)
        .await?;
    let text = format!("The shard {shown} ({group}) has been deleted.");
    session.print(&deleted, &text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ordinary_names_are_shown_as_they_are_and_invisible_characters_are_not() {
        for name in ["हिन्दी", "ที่นี่", "Zoe\u{308}", "O'Brien", "a@example.com"]
        {
            assert_eq!(quoted(name), format!("\"{name}\""));
        }
        assert_eq!(quoted("a\u{202e}\"b"), r#""a\u{202e}\"b""#);
    }
}
