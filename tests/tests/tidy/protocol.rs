//! Checks PROTOCOL.md against the code: every clause is cited, every citation refers to an existing
//! clause, and the tables of codes are correct.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use quicraft_transport::RefusalCode;
use quicraft_transport::close::{CloseClass, CloseCode};

use crate::assert_none;
use crate::source::{Source, read, tree};

/// A clause number, which consists of the section's letter and a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Clause {
    chapter: char,
    number: u32,
}

impl Clause {
    fn parse(text: &str) -> Option<Self> {
        let mut chars = text.chars();
        let chapter = chars.next().filter(char::is_ascii_uppercase)?;
        let digits = chars.as_str();
        let canonical =
            digits.bytes().all(|digit| digit.is_ascii_digit()) && !digits.starts_with('0');
        let number = digits.parse().ok().filter(|_| canonical)?;
        Some(Self { chapter, number })
    }
}

impl fmt::Display for Clause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.chapter, self.number)
    }
}

/// Returns the clauses that a document defines, in order.
fn clauses(document: &str) -> Vec<Clause> {
    let marked = document.lines().filter_map(|line| {
        let (clause, _) = line.strip_prefix("**")?.split_once(".**")?;
        Clause::parse(clause)
    });
    marked.collect()
}

/// Returns the clauses that a comment cites. A citation is a list of clauses at the start of the
/// comment, followed by a colon, as in `Protocol rules L7, R8: responses are ordered`. The first two
/// words are optional, and a range is written as `F1 to F3`.
fn cited(comment: &str) -> Vec<Clause> {
    let text = comment.trim().trim_start_matches(['/', '!']).trim_start();
    let text = text.trim_start_matches("Protocol rules ");
    let text = text.trim_start_matches("Protocol rule ");
    let Some((list, _)) = text.split_once(':') else {
        return Vec::new();
    };
    let mut found = Vec::new();
    for part in list.split(", ") {
        let (first, last) = part.split_once(" to ").unwrap_or((part, part));
        let (Some(first), Some(last)) = (Clause::parse(first), Clause::parse(last)) else {
            return Vec::new();
        };
        let numbers = first.number..=last.number;
        found.extend(numbers.map(|number| Clause { number, ..first }));
    }
    found
}

fn citations(source: &Source) -> impl Iterator<Item = (usize, Clause)> {
    let comments = source
        .lines()
        .filter(|(_, line)| line.trim_start().starts_with("//"));
    let rust = source.is_rust();
    comments
        .filter(move |_| rust)
        .flat_map(|(line, text)| cited(text).into_iter().map(move |clause| (line, clause)))
}

#[test]
fn every_clause_is_cited_and_every_citation_exists() {
    let known = clauses(&read("PROTOCOL.md").text);
    let (mut cited, mut wrong) = (BTreeSet::new(), Vec::new());
    for source in tree() {
        for (line, clause) in citations(source) {
            cited.insert(clause);
            if !known.contains(&clause) {
                wrong.push(source.at(line, &format!("PROTOCOL.md has no clause {clause}")));
            }
        }
    }
    let missing = known.iter().filter(|clause| !cited.contains(clause));
    wrong.extend(missing.map(|clause| format!("no comment cites clause {clause}")));
    assert_none(wrong);
}

#[test]
fn clauses_are_numbered_without_a_gap() {
    let mut last: BTreeMap<char, u32> = BTreeMap::new();
    let known = clauses(&read("PROTOCOL.md").text);
    assert!(known.len() > 40, "the clauses were not found");
    for clause in known {
        let before = last.insert(clause.chapter, clause.number).unwrap_or(0);
        assert_eq!(clause.number, before + 1, "{clause} is out of order");
    }
}

/// Returns the cells of every table row in a document.
fn rows(document: &str) -> impl Iterator<Item = Vec<&str>> {
    let rows = document.lines().filter(|line| line.starts_with("| "));
    rows.map(|line| {
        line.trim_matches('|')
            .split('|')
            .map(|cell| cell.trim().trim_matches('`'))
            .collect()
    })
}

/// Protocol rules C1, C2: PROTOCOL.md and docs/close-codes.md list every close code with its
/// class, in numeric order.
#[test]
fn close_code_tables_match_the_code() {
    let codes = CloseCode::ALL.iter().map(|code| {
        let class = match code.class() {
            CloseClass::Retry => "retry",
            CloseClass::RetryAfter => "retry-after",
            CloseClass::Fatal => "fatal",
            _ => "unknown class",
        };
        (format!("{:#x}", code.to_wire()), code.label(), class)
    });
    let codes: Vec<_> = codes.collect();

    let protocol = read("PROTOCOL.md").text;
    let documented = rows(&protocol)
        .filter(|row| row.len() == 4 && row[0].starts_with("0x1"))
        .map(|row| (row[0].to_owned(), row[1], row[2]));
    assert_eq!(documented.collect::<Vec<_>>(), codes, "PROTOCOL.md");

    let guide = read("docs/close-codes.md").text;
    let classes: Vec<_> = codes.iter().map(|code| (code.1, code.2)).collect();
    let documented = rows(&guide)
        .filter(|row| classes.iter().any(|(label, _)| *label == row[0]))
        .map(|row| (row[0], row[1]));
    assert_eq!(
        documented.collect::<Vec<_>>(),
        classes,
        "docs/close-codes.md"
    );
}

/// R1, R2: the table of refusal codes matches the code, and unlisted codes decode as `Internal`.
#[test]
fn refusal_code_table_matches_the_code() {
    let document = read("PROTOCOL.md").text;
    let chapter = document
        .split("## R.")
        .nth(1)
        .and_then(|rest| rest.split("**R2.**").next());
    let documented: BTreeMap<u16, String> = rows(chapter.expect("missing section R"))
        .filter_map(|row| Some((row[0].parse().ok()?, row[1].to_owned())))
        .collect();
    assert!(documented.len() >= 12, "the table was not found");
    for number in 1..0x8000 {
        let code = RefusalCode::from_wire(number);
        let name = documented.get(&number).map_or("Internal", String::as_str);
        assert_eq!(format!("{code:?}"), name, "code {number}");
        if documented.contains_key(&number) {
            assert_eq!(code.to_wire(), number);
        }
    }
    assert_eq!(RefusalCode::from_wire(0x8007), RefusalCode::Application(7));
}
