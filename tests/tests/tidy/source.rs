//! Reads the repository's text files. For Rust files, it also provides the code with comments,
//! string literals and tests removed.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{LazyLock, OnceLock};

/// The directories to scan, in addition to the files in the repository root.
const DIRECTORIES: [&str; 13] = [
    "identity",
    "certs",
    "transport",
    "storage",
    "manager",
    "admin",
    "quicraft",
    "tests",
    "bench",
    "tools",
    "examples",
    "docs",
    ".ci",
];

/// The source directories of the libraries.
pub(crate) const LIBRARIES: [&str; 6] = [
    "identity/src/",
    "certs/src/",
    "transport/src/",
    "storage/src/",
    "manager/src/",
    "quicraft/src/",
];

/// A text file in the repository.
pub(crate) struct Source {
    /// The path relative to the repository root, with `/` as the separator.
    pub(crate) path: String,
    pub(crate) text: String,
    /// The text with comments, string literals and tests removed. Line numbers are preserved.
    code: OnceLock<String>,
    /// Whether the whole file is compiled for tests only.
    pub(crate) is_test: bool,
}

impl Source {
    pub(crate) fn new(path: &str, text: &str) -> Self {
        Self {
            path: path.to_owned(),
            text: text.to_owned(),
            code: OnceLock::new(),
            is_test: path.contains("/tests/"),
        }
    }

    /// Formats a violation with its file and line number.
    pub(crate) fn at(&self, line: usize, what: &str) -> String {
        format!("{}:{line}: {what}", self.path)
    }

    pub(crate) fn is_rust(&self) -> bool {
        self.path.ends_with(".rs")
    }

    /// Returns the lines of a Rust file's code with their line numbers.
    pub(crate) fn code(&self) -> impl Iterator<Item = (usize, &str)> {
        let strip = || without_tests(&without_prose(&self.text));
        (1..).zip(self.code.get_or_init(strip).lines())
    }

    /// Returns the lines of the original text with their line numbers.
    pub(crate) fn lines(&self) -> impl Iterator<Item = (usize, &str)> {
        (1..).zip(self.text.lines())
    }

    /// Returns the lines of code that contain `word` as a complete identifier.
    pub(crate) fn naming(&self, word: &str) -> impl Iterator<Item = (usize, &str)> {
        self.code()
            .filter(move |(_, line)| names(line).any(|name| name == word))
    }

    /// Returns the paths, without extensions, of the test-only modules that this file declares.
    fn test_modules(&self) -> Vec<String> {
        let directory = self
            .path
            .rsplit_once('/')
            .map_or("", |(directory, _)| directory);
        let lines: Vec<_> = self.text.lines().map(str::trim).collect();
        let declared = lines.windows(2).filter_map(|pair| {
            let for_tests =
                pair[0].starts_with("#[cfg(test)]") || pair[0].starts_with("#[cfg(all(test");
            let name = pair[1].rsplit("mod ").next()?.strip_suffix(';')?;
            (for_tests && pair[1].contains("mod ")).then(|| format!("{directory}/{name}"))
        });
        declared.collect()
    }
}

/// Returns the identifiers in a line of code.
pub(crate) fn names(line: &str) -> impl Iterator<Item = &str> {
    line.split(|c: char| !(c.is_alphanumeric() || c == '_'))
        .filter(|name| !name.is_empty())
}

/// Returns the repository root.
pub(crate) fn repo_root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// Reads a file relative to the repository root, and panics if it cannot be read.
pub(crate) fn read(path: &str) -> Source {
    let text = fs::read_to_string(repo_root().join(path))
        .unwrap_or_else(|error| panic!("{path} cannot be read: {error}"));
    Source::new(path, &text)
}

/// Returns every text file in the repository, sorted by path.
pub(crate) fn tree() -> &'static [Source] {
    static TREE: LazyLock<Vec<Source>> = LazyLock::new(read_tree);
    &TREE
}

/// Returns whether any Rust file declares a function with this name.
pub(crate) fn has_function(name: &str) -> bool {
    let declared = format!("fn {name}(");
    let mut rust = tree().iter().filter(|source| source.is_rust());
    rust.any(|source| source.text.contains(&declared))
}

fn read_tree() -> Vec<Source> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(repo_root()).expect("cannot list the repository root") {
        let path = entry.expect("cannot read a directory entry").path();
        // In a git worktree, `.git` is a file.
        if path.is_file() && !path.ends_with(".git") {
            paths.push(path);
        }
    }
    for directory in DIRECTORIES {
        collect(&repo_root().join(directory), &mut paths);
    }
    paths.sort();
    // Binary files are skipped.
    let mut sources: Vec<_> = paths.iter().filter_map(|path| load(path)).collect();
    let test_modules: Vec<_> = sources.iter().flat_map(Source::test_modules).collect();
    for source in &mut sources {
        source.is_test |= test_modules.iter().any(|module| {
            let rest = source.path.strip_prefix(module.as_str());
            rest.is_some_and(|rest| rest == ".rs" || rest.starts_with('/'))
        });
    }
    assert!(
        sources.len() > 100,
        "the repository was not found at {:?}",
        repo_root()
    );
    sources
}

fn load(path: &Path) -> Option<Source> {
    let text = fs::read_to_string(path).ok()?;
    let relative = path
        .strip_prefix(repo_root())
        .expect("path is outside the repository");
    let parts: Vec<_> = relative.iter().map(|part| part.to_string_lossy()).collect();
    Some(Source::new(&parts.join("/"), &text))
}

fn collect(directory: &Path, paths: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(directory).unwrap_or_else(|error| panic!("{directory:?}: {error}")) {
        let path = entry.expect("cannot read a directory entry").path();
        if path.is_file() {
            paths.push(path);
        } else if path.file_name().is_some_and(|name| name != "target") {
            collect(&path, paths);
        }
    }
}

/// Removes comments and string literals, preserving line numbers.
fn without_prose(text: &str) -> String {
    let mut code = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(first) = rest.chars().next() {
        let (prose, end) = prose_at(rest, code.chars().next_back());
        if prose {
            code.extend(rest[..end].chars().filter(|c| *c == '\n'));
            // Keep the tokens on either side separate.
            code.push(' ');
            rest = &rest[end..];
        } else {
            code.push(first);
            rest = &rest[first.len_utf8()..];
        }
    }
    code
}

/// Returns whether `rest` starts with a comment or a string or character literal, and if so, its
/// length in bytes.
fn prose_at(rest: &str, before: Option<char>) -> (bool, usize) {
    let in_name = before.is_some_and(|c| c.is_alphanumeric() || c == '_');
    if rest.starts_with("//") {
        return (true, rest.find('\n').unwrap_or(rest.len()));
    }
    if rest.starts_with("/*") {
        return (true, rest.find("*/").map_or(rest.len(), |end| end + 2));
    }
    if rest.starts_with('"') {
        return (true, string_end(rest, 1));
    }
    if !in_name {
        let raw = rest.strip_prefix('b').unwrap_or(rest);
        if let Some(hashes) = raw.strip_prefix('r') {
            let fence = hashes.len() - hashes.trim_start_matches('#').len();
            if hashes[fence..].starts_with('"') {
                let close = format!("\"{}", "#".repeat(fence));
                let opened = rest.len() - hashes.len() + fence + 1;
                let end = rest[opened..].find(&close);
                return (
                    true,
                    end.map_or(rest.len(), |end| opened + end + close.len()),
                );
            }
        }
    }
    if let Some(inside) = rest.strip_prefix('\'') {
        let mut chars = inside.char_indices();
        // A quote starts a character literal only if another quote closes it. Otherwise it starts a
        // lifetime.
        return match (chars.next(), chars.next()) {
            (Some((_, '\\')), _) => (true, inside[2..].find('\'').map_or(2, |end| end + 4)),
            (Some(_), Some((end, '\''))) => (true, end + 2),
            _ => (false, 0),
        };
    }
    (false, 0)
}

fn string_end(rest: &str, from: usize) -> usize {
    let mut escaped = false;
    for (offset, c) in rest[from..].char_indices() {
        match c {
            _ if escaped => escaped = false,
            '\\' => escaped = true,
            '"' => return from + offset + 1,
            _ => {}
        }
    }
    rest.len()
}

/// Removes the items that are compiled only for tests, preserving line numbers.
fn without_tests(code: &str) -> String {
    let mut kept = String::with_capacity(code.len());
    let mut rest = code;
    while let Some(start) = ["#[cfg(test)]", "#[cfg(all(test"]
        .iter()
        .filter_map(|attribute| rest.find(attribute))
        .min()
    {
        kept.push_str(&rest[..start]);
        let end = start + item_end(&rest[start..]);
        kept.extend(rest[start..end].chars().filter(|c| *c == '\n'));
        rest = &rest[end..];
    }
    kept.push_str(rest);
    kept
}

/// Returns the length in bytes of the item at the start of `item`, including its attributes.
fn item_end(item: &str) -> usize {
    let (mut round, mut curly) = (0_i32, 0_i32);
    for (offset, c) in item.char_indices() {
        match c {
            '(' | '[' => round += 1,
            ')' | ']' => round -= 1,
            '{' => curly += 1,
            '}' => {
                curly -= 1;
                if curly == 0 && round == 0 {
                    return offset + 1;
                }
            }
            ';' | ',' if curly == 0 && round == 0 => return offset + 1,
            _ => {}
        }
    }
    item.len()
}

#[test]
fn code_excludes_comments_strings_and_tests() {
    let source = Source::new(
        "transport/src/a.rs",
        "//! quinn\nuse a; // quinn\nlet b = \"quinn \\\" quinn\"; /* quinn\nquinn */ let c = '\"';\n\
         let d: &'quinn_life str = r#\"quinn \" quinn\"#;\n#[cfg(test)]\nmod tests {\n    use quinn;\n}\n\
         use really::quinn;\n",
    );
    let lines: Vec<_> = source.naming("quinn").map(|(line, _)| line).collect();
    assert_eq!(lines, [10]);
    assert_eq!(source.naming("quinn_life").count(), 1);
    assert_eq!(source.naming("let").count(), 3);
    assert_eq!(source.code().count(), 10);
}
