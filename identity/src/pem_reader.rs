//! A PEM parser that tolerates different text encodings and layouts, but never silently skips a
//! damaged section. If a damaged CA in a bundle were skipped, nobody would notice until the next
//! certificate rotation.
//!
//! rustls-pki-types decodes the body of each section. This module finds the `BEGIN` and `END`
//! markers itself, because rustls-pki-types only recognizes them at the start of a line and ignores
//! all other text.

use std::mem;

use encoding_rs::UTF_8;
use rustls_pki_types::pem::{PemObject, SectionKind};
use thiserror::Error;
use zeroize::Zeroizing;

use crate::refusal::excerpt;

const BEGIN: &str = "-----BEGIN ";
const END: &str = "-----END ";
const DASHES: &str = "-----";

/// Parses all objects of type `T` from PEM data. `T` can be `CertificateDer`, `PrivateKeyDer` or
/// another PEM type from rustls-pki-types.
///
/// The input may be UTF-8, or UTF-16 with a byte order mark. Lines may be indented and use any line
/// ending, and several sections may share a line. Lines that begin with `#`, `;` or `//` are
/// comments.
///
/// # Errors
///
/// Returns [`InvalidPem`] if part of the input cannot be parsed and would otherwise be lost.
pub fn read_pem<T: PemObject>(pem: &[u8]) -> Result<Vec<T>, InvalidPem> {
    let text = decode(pem)?;
    // Line numbers are only computed for an error, so the input is scanned for them at most once.
    let line_of = |rest: &str| {
        let before = &text[..text.len() - rest.len()];
        1 + before.matches('\n').count()
    };

    let mut objects = Vec::new();
    let mut has_decoded_section = false;
    let mut rest = text.trim_start_matches(is_blank);
    while !rest.is_empty() {
        let line = first_line(rest);
        let Some(label) = begin_label(line, || line_of(rest))? else {
            rest = rest[line.len()..].trim_start_matches(is_blank);
            continue;
        };
        let inside = &rest[BEGIN.len() + label.len() + DASHES.len()..];

        // Skip sections that we have no use for, such as parameters, without decoding them. Legacy
        // encrypted keys have the same label as plain keys, so detect them by their header.
        let header = first_line(inside.trim_start_matches(is_blank));
        let is_encrypted = header.starts_with("Proc-Type:") && header.contains("ENCRYPTED");
        let should_decode = is_known(label) && !is_encrypted;

        // Base64 has no dash, but the headers of a skipped section, such as `Proc-Type`, may have some.
        let end = if should_decode {
            inside.find('-')
        } else {
            inside.find(DASHES)
        };
        let (body, marker) = inside.split_at(end.unwrap_or(inside.len()));
        if should_decode {
            for (offset, character) in body.char_indices() {
                if !is_base64(character) {
                    return Err(InvalidPem::Character {
                        line: line_of(&inside[offset..]),
                        found: character,
                    });
                }
            }
        }

        let after_section = marker
            .strip_prefix(END)
            .and_then(|marker| marker.strip_prefix(label))
            .and_then(|marker| marker.strip_prefix(DASHES))
            .ok_or_else(|| InvalidPem::NotEnded {
                line: line_of(rest),
                label: excerpt(label),
            })?;

        if should_decode {
            has_decoded_section = true;
            let (kind, mut der) =
                decode_section(label, body).map_err(|error| InvalidPem::Damaged {
                    line: line_of(rest),
                    label: excerpt(label),
                    detail: error.to_string(),
                })?;
            // First check with an empty buffer whether `T` accepts this kind of section. If it does
            // not, the bytes stay in `der`, which is zeroed on drop.
            let is_wanted = T::from_pem(kind, Vec::new()).is_some();
            if is_wanted {
                let bytes = mem::take(&mut *der);
                if let Some(object) = T::from_pem(kind, bytes) {
                    objects.push(object);
                }
            }
        }
        rest = after_section.trim_start_matches(is_blank);
    }

    // Binary input starts with the tag of a DER sequence and a multi-byte length.
    let looks_like_der = matches!(pem, [0x30, 0x80..=0xff, ..]);
    if !has_decoded_section && looks_like_der {
        return Err(InvalidPem::Binary);
    }
    Ok(objects)
}

/// Returns whether the input contains a passphrase-protected key, in PKCS#8 or the legacy format.
pub fn is_encrypted(pem: &[u8]) -> bool {
    decode(pem).is_ok_and(|text| text.contains("ENCRYPTED"))
}

/// Converts PEM input to a string. Invalid bytes become U+FFFD, which is harmless in a comment that
/// uses a legacy code page, but is refused in base64.
fn decode(pem: &[u8]) -> Result<Zeroizing<String>, InvalidPem> {
    let mut decoder = UTF_8.new_decoder();
    // The string never grows, because that could leave copies of a private key in memory.
    let capacity = decoder.max_utf8_buffer_length(pem.len());
    let mut text = Zeroizing::new(String::with_capacity(capacity.unwrap_or_default()));
    let is_last = true;
    let (_result, _read, _has_errors) = decoder.decode_to_string(pem, &mut text, is_last);

    // A section in another encoding would look like a comment, and be skipped.
    let count = |marker: &[u8]| {
        let windows = pem.windows(marker.len());
        windows.filter(|window| *window == marker).count()
    };
    if text.matches("BEGIN").count() < count(b"BEGIN") + count(b"B\0E\0G\0I\0N") {
        return Err(InvalidPem::MixedEncodings);
    }
    Ok(text)
}

/// Returns whether `character` is whitespace or a byte order mark. Byte order marks can appear in
/// the middle of the input if several files were concatenated.
fn is_blank(character: char) -> bool {
    character.is_whitespace() || character == '\u{feff}'
}

fn is_base64(character: char) -> bool {
    character.is_ascii_alphanumeric() || "+/=".contains(character) || is_blank(character)
}

/// Returns the first line of `text`, whichever line ending it uses.
fn first_line(text: &str) -> &str {
    text.split(['\n', '\r']).next().unwrap_or(text)
}

/// Returns the label, such as `CERTIFICATE`, if `text` is a line that begins a PEM section. The
/// closure `line` supplies the line number for errors.
fn begin_label(text: &str, line: impl Fn() -> usize) -> Result<Option<&str>, InvalidPem> {
    if ["#", ";", "//"].iter().any(|mark| text.starts_with(mark)) {
        return Ok(None);
    }

    let Some((before, marker)) = text.split_once(BEGIN) else {
        if is_broken_marker(text) {
            return Err(InvalidPem::BrokenMarker { line: line() });
        }
        return Ok(None);
    };
    if !before.is_empty() {
        return Err(InvalidPem::TextBeforeMarker { line: line() });
    }
    let Some((label, _)) = marker.split_once(DASHES) else {
        return Err(InvalidPem::BrokenMarker { line: line() });
    };

    let can_skip = ["KEY", "PARAMETERS", "SIGNATURE"]
        .iter()
        .any(|suffix| label.ends_with(suffix));
    if !is_known(label) && !can_skip {
        return Err(InvalidPem::UnknownLabel {
            line: line(),
            label: excerpt(label),
        });
    }
    Ok(Some(label))
}

/// Decodes the body of a section, ignoring all whitespace.
fn decode_section(
    label: &str,
    body: &str,
) -> Result<(SectionKind, Zeroizing<Vec<u8>>), rustls_pki_types::pem::Error> {
    let label = modern_label(label);
    let begin_line = BEGIN.len() + label.len() + DASHES.len() + "\n".len();
    let end_line = "\n".len() + END.len() + label.len() + DASHES.len();
    let mut text = Zeroizing::new(String::with_capacity(begin_line + body.len() + end_line));
    text.extend([BEGIN, label, DASHES, "\n"]);
    text.extend(body.split(is_blank));
    text.extend(["\n", END, label, DASHES]);
    let (kind, der) = PemObject::from_pem_slice(text.as_bytes())?;
    Ok((kind, Zeroizing::new(der)))
}

/// Returns whether a section with this label can be decoded.
fn is_known(label: &str) -> bool {
    SectionKind::try_from(modern_label(label).as_bytes()).is_ok()
}

/// Maps a legacy PEM label to its modern equivalent, and returns any other label unchanged. OpenSSL
/// still accepts the legacy labels, and Windows still writes one of them.
fn modern_label(label: &str) -> &str {
    match label {
        "X509 CERTIFICATE" => "CERTIFICATE",
        "NEW CERTIFICATE REQUEST" => "CERTIFICATE REQUEST",
        label => label,
    }
}

/// Returns whether a line looks like a `BEGIN` or `END` marker with incorrect dashes, letter case
/// or spacing.
fn is_broken_marker(text: &str) -> bool {
    let mut words = text
        .split(|character: char| !character.is_ascii_alphanumeric())
        .filter(|word| !word.is_empty());
    let is_marker = words
        .next()
        .is_some_and(|word| word.eq_ignore_ascii_case("BEGIN") || word.eq_ignore_ascii_case("END"));
    // The longest label has three words, so a fourth word is enough to rule out every label.
    let label: Vec<String> = words.take(4).map(str::to_ascii_uppercase).collect();
    is_marker && is_known(&label.join(" "))
}

/// The reason PEM input was refused. Line numbers start at 1.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum InvalidPem {
    /// The input is UTF-16 without a byte order mark, or consists of concatenated files that have
    /// different text encodings.
    #[error(
        "the file has UTF-16 without a byte order mark, or mixes encodings; save each part as UTF-8"
    )]
    MixedEncodings,
    /// The input is binary data rather than PEM text.
    #[error("the file is binary (DER or PKCS#12); convert it to PEM with openssl")]
    Binary,
    /// A `BEGIN` or `END` marker is malformed, or an `END` marker has no matching `BEGIN` marker.
    #[error(
        "line {line} has a malformed or unmatched marker; a section begins with -----BEGIN \
         LABEL----- and ends with -----END LABEL-----, five dashes each"
    )]
    BrokenMarker {
        /// The line number of the marker.
        line: usize,
    },
    /// A `BEGIN` marker is preceded by other text on the same line, such as a quotation mark or the
    /// name of a setting.
    #[error(
        "line {line} has other text before -----BEGIN; remove that text, or comment out the line \
         with #"
    )]
    TextBeforeMarker {
        /// The line number of the marker.
        line: usize,
    },
    /// A section has an unsupported label. The section is not skipped, because it may contain data
    /// that the caller needs.
    #[error(
        "line {line} begins an unsupported section {label}; convert it with openssl, or remove it"
    )]
    UnknownLabel {
        /// The line on which the section begins.
        line: usize,
        /// The section's label, quoted and escaped.
        label: String,
    },
    /// A section has no `END` marker, or its `END` marker has a different label than its `BEGIN`
    /// marker.
    #[error(
        "the section {label} that begins on line {line} has no matching end marker; the file may \
         be truncated"
    )]
    NotEnded {
        /// The line on which the section begins.
        line: usize,
        /// The section's label, quoted and escaped.
        label: String,
    },
    /// A section contains a character that is not valid in base64.
    #[error("line {line} contains the character {found:?}, which is not valid in a PEM section")]
    Character {
        /// The line number of the character.
        line: usize,
        /// The first invalid character.
        found: char,
    },
    /// A section's base64 data cannot be decoded.
    #[error("the section {label} that begins on line {line} is damaged: {detail}")]
    Damaged {
        /// The line on which the section begins.
        line: usize,
        /// The section's label, quoted and escaped.
        label: String,
        /// The decoder's error message.
        detail: String,
    },
}
