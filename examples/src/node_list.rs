//! Parses the node list that `own_pki` watches, which has one `ID HOST:PORT` line per node. Spaces
//! and tabs may surround the fields, and `#` starts a comment.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use quicraft_identity::{InvalidNodeId, NodeId};
use quicraft_transport::{InvalidAddress, PeerAddress};

use crate::text_file::read_text;

/// The reason why a node list was rejected. Line numbers start at 1.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NodeListError {
    /// The file cannot be read or is not text.
    #[error("it cannot be read: {0}")]
    Read(#[from] io::Error),
    /// A line does not have the form `ID HOST:PORT`.
    #[error("line {line} is {text:?}; write ID HOST:PORT, with a space between them")]
    Malformed {
        /// The line number.
        line: usize,
        /// The text of the line.
        text: String,
    },
    /// A line has an invalid node ID.
    #[error("line {line}: {source}")]
    Id {
        /// The line number.
        line: usize,
        /// The reason why the ID is invalid.
        source: InvalidNodeId,
    },
    /// A line has an invalid address.
    #[error("line {line}: {source}")]
    Address {
        /// The line number.
        line: usize,
        /// The reason why the address is invalid.
        source: InvalidAddress,
    },
    /// A node is listed twice, so its address is ambiguous.
    #[error("line {line} names node {node} again; keep only one line per node")]
    Twice {
        /// The line number of the second entry.
        line: usize,
        /// The duplicated node ID.
        node: NodeId,
    },
    /// The list contains no nodes. This is an error, because an empty list probably comes from a
    /// partly written file, and using it would disconnect every node.
    #[error("it lists no nodes; write one ID HOST:PORT line per node")]
    Empty,
}

/// Reads a node list from a file.
///
/// # Errors
///
/// Returns a [`NodeListError`] if any part of the file is invalid.
pub fn read_nodes(path: &Path) -> Result<BTreeMap<NodeId, PeerAddress>, NodeListError> {
    parse(&read_text(path)?)
}

fn parse(text: &str) -> Result<BTreeMap<NodeId, PeerAddress>, NodeListError> {
    let mut nodes = BTreeMap::new();
    for (index, written) in text.lines().enumerate() {
        let line = index + 1;
        let entry = written.split('#').next().unwrap_or_default();
        let words: Vec<&str> = entry.split_whitespace().collect();
        let (id, address) = match words.as_slice() {
            [] => continue,
            [id, address] => (id, address),
            _ => {
                let quoted_chars_max = 80;
                let text = written.chars().take(quoted_chars_max).collect();
                return Err(NodeListError::Malformed { line, text });
            }
        };
        let node: NodeId = id
            .parse()
            .map_err(|source| NodeListError::Id { line, source })?;
        let address = address
            .parse()
            .map_err(|source| NodeListError::Address { line, source })?;
        let previous = nodes.insert(node, address);
        if previous.is_some() {
            return Err(NodeListError::Twice { line, node });
        }
    }
    if nodes.is_empty() {
        return Err(NodeListError::Empty);
    }
    Ok(nodes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_line_is_read() {
        let text = "# the first rack\r\n1 127.0.0.1:7001\r\n\r\n  2\tdb-2.example:7002   # new\r\n";
        let nodes = parse(text).unwrap();
        let nodes: Vec<String> = nodes
            .iter()
            .map(|(id, address)| format!("{id} {address}"))
            .collect();
        assert_eq!(nodes, ["1 127.0.0.1:7001", "2 db-2.example:7002"]);
    }

    #[test]
    fn errors_name_the_invalid_line() {
        for (second, expected) in [
            ("2,127.0.0.1:7002", "line 2 is \"2,127.0.0.1:7002\""),
            ("2=127.0.0.1:7002", "line 2 is \"2=127.0.0.1:7002\""),
            ("2 = 127.0.0.1:7002", "line 2 is \"2 = 127.0.0.1:7002\""),
            ("2", "line 2 is \"2\""),
            ("two 127.0.0.1:7002", "line 2: "),
            ("0 127.0.0.1:7002", "line 2: "),
            ("2 127.0.0.1", "line 2: "),
            ("1 127.0.0.1:7002", "line 2 names node 1 again"),
        ] {
            let error = parse(&format!("1 127.0.0.1:7001\n{second}\n")).unwrap_err();
            assert!(error.to_string().starts_with(expected), "{second}: {error}");
        }
    }

    #[test]
    fn an_empty_list_is_rejected() {
        for text in ["", "\n", "# 1 127.0.0.1:7001\n"] {
            assert!(matches!(parse(text), Err(NodeListError::Empty)), "{text:?}");
        }
    }
}
