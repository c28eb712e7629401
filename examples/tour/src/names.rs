//! Reads the names of the children, and validates all of them before anything starts.

use std::collections::HashMap;
use std::fs;
use std::path::Path;

use ordu::Name;

/// The bundled names: 5,000 names of real packages.
const BUNDLED: &str = include_str!("names.txt");

/// How many of them the tour uses. Five unoptimized nodes on two cores cannot merge 5,000 children
/// within the deadline of an act.
const BUNDLED_USED: usize = if cfg!(debug_assertions) { 500 } else { 5_000 };

/// Returns the names in `file`, one per line, or the bundled ones. Lines end with LF or CRLF.
/// Blank lines and a byte order mark are ignored. An error names the first problem, and its line.
pub(crate) fn read(file: Option<&Path>) -> Result<Vec<String>, String> {
    let Some(file) = file else {
        let mut names = parse(BUNDLED.as_bytes())?;
        names.truncate(BUNDLED_USED);
        return Ok(names);
    };
    parse(&fs::read(file).map_err(|error| format!("cannot read the file: {error}"))?)
}

fn parse(bytes: &[u8]) -> Result<Vec<String>, String> {
    let mut names = Vec::new();
    let mut lines = HashMap::new();
    let bytes = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes);
    for (line, bytes) in (1..).zip(bytes.split(|&byte| byte == b'\n')) {
        let bytes = bytes.strip_suffix(b"\r").unwrap_or(bytes);
        let name = str::from_utf8(bytes).map_err(|_| format!("line {line} is not UTF-8"))?;
        if name.trim().is_empty() {
            continue;
        }
        Name::new(name).map_err(|error| format!("line {line}: {error}; edit or delete it"))?;
        if let Some(first) = lines.insert(name, line) {
            return Err(format!("the name {name:?} in line {line} is in line {first} already"));
        }
        names.push(name.to_owned());
    }
    if names.is_empty() {
        return Err("the file is empty; add one name per line".into());
    }
    Ok(names)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusal(bytes: &[u8]) -> String {
        parse(bytes).unwrap_err()
    }

    #[test]
    fn bundled_names_are_valid() {
        assert_eq!(parse(BUNDLED.as_bytes()).unwrap().len(), 5_000);
        assert_eq!(read(None).unwrap().len(), BUNDLED_USED);
    }

    #[test]
    fn both_line_endings_are_accepted() {
        assert_eq!(parse(b"a\nb\n").unwrap(), ["a", "b"]);
        assert_eq!(parse(b"a\r\nb").unwrap(), ["a", "b"]);
        assert_eq!(parse("ä b\n".as_bytes()).unwrap(), ["ä b"]);
    }

    #[test]
    fn byte_order_mark_and_blank_lines_are_ignored() {
        for text in ["a\n\nb\n\n", "\u{feff}a\r\nb\r\n", "\u{feff}\r\na\r\n \t\r\nb\r\n\r\n"] {
            assert_eq!(parse(text.as_bytes()).unwrap(), ["a", "b"], "{text:?}");
        }
    }

    #[test]
    fn errors_contain_the_line_number() {
        assert_eq!(refusal(b""), "the file is empty; add one name per line");
        assert_eq!(refusal(b"\n"), "the file is empty; add one name per line");
        assert_eq!(refusal("\u{feff}\r\n".as_bytes()), "the file is empty; add one name per line");
        assert!(refusal(b"a\n\nb\tc\n").starts_with("line 3: "));
        assert!(refusal(&[b'n'; 513]).contains("512"));
        assert_eq!(refusal(b"a\n\xff\n"), "line 2 is not UTF-8");
        assert_eq!(refusal(b"a\nb\na\n"), "the name \"a\" in line 3 is in line 1 already");
    }
}
