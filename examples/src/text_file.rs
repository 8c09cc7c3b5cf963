//! Reads small text files in the encodings that common editors produce.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// The maximum size of a text file, in bytes. It is enough for a configuration file, or for a list
/// of tens of thousands of nodes.
const MAX_BYTES: u64 = 1024 * 1024;

/// Reads a text file that is encoded in UTF-8 or UTF-16. A byte order mark is optional for UTF-8
/// and required for UTF-16.
///
/// # Errors
///
/// Returns the I/O error, or [`io::ErrorKind::InvalidData`] if the file is not text or is larger
/// than 1 MiB.
pub fn read_text(path: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    File::open(path)?
        .take(MAX_BYTES + 1)
        .read_to_end(&mut bytes)?;
    if bytes.len() as u64 > MAX_BYTES {
        return Err(invalid(
            "it is larger than 1 MiB, so it is probably the wrong file",
        ));
    }
    decode(&bytes).ok_or_else(|| invalid("it is not valid UTF-8 text; save it as UTF-8"))
}

fn invalid(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

fn decode(bytes: &[u8]) -> Option<String> {
    // A byte order mark overrides the encoding.
    let (text, _encoding, has_errors) = encoding_rs::UTF_8.decode(bytes);
    if has_errors {
        return None;
    }
    Some(text.into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_encoding_gives_the_same_text() {
        let text = "node = 1\r\n# Schlüssel\r\n";
        let wide = |bytes: fn(u16) -> [u8; 2]| {
            let marked = format!("\u{feff}{text}");
            marked.encode_utf16().flat_map(bytes).collect::<Vec<u8>>()
        };
        for bytes in [
            text.into(),
            format!("\u{feff}{text}").into_bytes(),
            wide(u16::to_le_bytes),
            wide(u16::to_be_bytes),
        ] {
            assert_eq!(decode(&bytes).as_deref(), Some(text));
        }
        for bytes in [
            b"Schl\xfcssel".as_slice(),
            b"\xff\xfea",
            b"\xff\xfe\x00\xd8",
        ] {
            assert_eq!(decode(bytes), None, "{bytes:?}");
        }
    }

    #[test]
    fn a_file_over_the_size_limit_is_rejected() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("text");
        std::fs::write(&path, "#".repeat(1024 * 1024)).unwrap();
        assert_eq!(read_text(&path).unwrap().len(), 1024 * 1024);
        std::fs::write(&path, "#".repeat(1024 * 1024 + 1)).unwrap();
        let error = read_text(&path).unwrap_err();
        assert!(error.to_string().contains("1 MiB"), "{error}");
    }
}
