//! Checks that the limits in SECURITY.md match the code, and that the tests it names exist.

use std::collections::BTreeMap;

use crate::source::{Source, has_function, read};

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;

/// Returns the constants in a limits file, with their values formatted as in SECURITY.md.
fn limits(source: &Source) -> BTreeMap<String, String> {
    let code: Vec<_> = source.code().map(|(_, line)| line).collect();
    let code = code.join(" ").replace("pub(crate) const ", "pub const ");
    let mut numbers = BTreeMap::from([("KIB".to_owned(), KIB), ("MIB".to_owned(), MIB)]);
    let mut shown = BTreeMap::new();
    for declaration in code.split("pub const ").skip(1) {
        let (declaration, _) = declaration.split_once(';').expect("missing semicolon");
        let (name, rest) = declaration.split_once(':').expect("missing type");
        let (kind, value) = rest.split_once('=').expect("missing value");
        let value = value.trim();
        let text = if kind.trim() == "Duration" {
            duration(value)
        } else {
            let number = sum(value, &numbers);
            numbers.insert(name.to_owned(), number);
            if name.contains("BYTES") {
                bytes(number)
            } else {
                grouped(number)
            }
        };
        shown.insert(name.to_owned(), text);
    }
    shown
}

/// Evaluates a sum of products of numbers and known constants.
fn sum(text: &str, known: &BTreeMap<String, u64>) -> u64 {
    let product = |term: &str| -> u64 {
        let factors = term.split('*').map(|factor| {
            let factor = factor.trim();
            let number = factor.replace('_', "").parse().ok();
            number
                .or_else(|| known.get(factor).copied())
                .unwrap_or_else(|| panic!("cannot evaluate {factor}"))
        });
        factors.product()
    };
    text.split('+').map(product).sum()
}

fn duration(text: &str) -> String {
    let inside = text.split(['(', ')']).nth(1).expect("missing argument");
    let number = sum(inside, &BTreeMap::new());
    let milliseconds = if text.contains("from_secs") {
        number * 1_000
    } else {
        number
    };
    assert!(
        text.contains("from_secs") || text.contains("from_millis"),
        "cannot evaluate the duration {text}"
    );
    match milliseconds {
        minutes if minutes % 60_000 == 0 => format!("{} min", minutes / 60_000),
        seconds if seconds % 1_000 == 0 => format!("{} s", seconds / 1_000),
        milliseconds => format!("{milliseconds} ms"),
    }
}

fn bytes(number: u64) -> String {
    match number {
        number if number % MIB == 0 => format!("{} MiB", number / MIB),
        number if number > MIB && number % (MIB / 2) == 0 => format!("{}.5 MiB", number / MIB),
        number if number > MIB && number % MIB == MIB / 4 => format!("{}.25 MiB", number / MIB),
        number if number % KIB == 0 => format!("{} KiB", number / KIB),
        number => format!("{} bytes", grouped(number)),
    }
}

fn grouped(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (place, digit) in digits.chars().enumerate() {
        if place > 0 && (digits.len() - place).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// Returns the name and value from each table row that starts with the name of a constant.
fn documented(text: &str) -> BTreeMap<String, String> {
    let rows = text.lines().filter_map(|line| {
        let mut cells = line.strip_prefix("| `")?.split('|');
        let name = cells.next()?.trim().strip_suffix('`')?;
        let constant = name
            .bytes()
            .all(|byte| byte.is_ascii_uppercase() || byte == b'_');
        constant.then(|| Some((name.to_owned(), cells.next()?.trim().to_owned())))?
    });
    rows.collect()
}

/// Returns the tests that `text` cites in the form `file::name_of_the_test`.
fn named_tests(text: &str) -> Vec<&str> {
    let words = text.split('`').skip(1).step_by(2);
    let named = words.filter_map(|word| {
        let (file, test) = word.split_once("::")?;
        let snake = |name: &str| {
            name.bytes()
                .all(|byte| byte.is_ascii_lowercase() || byte == b'_')
        };
        (snake(file) && snake(test) && test.contains('_')).then_some(test)
    });
    named.collect()
}

#[test]
fn security_md_limits_and_test_names_match_the_code() {
    let text = read("SECURITY.md").text;
    let actual = limits(&read("transport/src/limits.rs"));
    let shown = documented(&text);
    assert!(shown.len() > 20, "{shown:?}");
    let wrong: Vec<_> = shown
        .iter()
        .filter(|(name, value)| actual.get(*name) != Some(value))
        .map(|(name, value)| format!("{name} is {:?}, not {value}", actual.get(name)))
        .collect();
    assert!(wrong.is_empty(), "SECURITY.md: {wrong:?}");
    let tests = named_tests(&text);
    assert!(tests.len() > 15, "{tests:?}");
    let gone: Vec<_> = tests
        .into_iter()
        .filter(|test| !has_function(test))
        .collect();
    assert!(
        gone.is_empty(),
        "SECURITY.md names tests that do not exist: {gone:?}"
    );
}
