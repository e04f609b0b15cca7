//! Edits Patroni's files line by line, which keeps their comments. It knows only block mappings, as in the templates.

use std::ops::Range;

use crate::error::Error;

/// Whether the key with this dotted path exists.
pub fn has(text: &str, path: &str) -> bool {
    find(text, path).is_some()
}

/// The value of a scalar key, without its quotes.
pub fn get(text: &str, path: &str) -> Option<String> {
    let (_, value) = text[find(text, path)?].split_once(':')?;
    Some(value.split(" #").next()?.trim().trim_matches(['"', '\'']).to_owned())
}

/// Replaces the value of an existing key. `value` is YAML.
pub fn set(text: &str, path: &str, value: &str) -> Result<String, Error> {
    let lines = require(text, path)?;
    let key = text[lines.clone()].split(':').next().unwrap_or_default();
    Ok(splice(text, lines, &format!("{key}: {value}\n")))
}

/// Adds `lines`, which are already indented, to the end of a mapping.
pub fn append(text: &str, path: &str, lines: &str) -> Result<String, Error> {
    let end = require(text, path)?.end;
    Ok(splice(text, end..end, lines))
}

/// Removes a key, with the comment above it.
pub fn remove(text: &str, path: &str) -> String {
    let Some(lines) = find(text, path) else { return text.to_owned() };
    let above = text[..lines.start].split_inclusive('\n').rev();
    let comment: usize = above.take_while(|line| line.trim_start().starts_with('#')).map(str::len).sum();
    splice(text, lines.start - comment..lines.end, "")
}

fn splice(text: &str, range: Range<usize>, new: &str) -> String {
    [&text[..range.start], new, &text[range.end..]].concat()
}

fn require(text: &str, path: &str) -> Result<Range<usize>, Error> {
    find(text, path).ok_or_else(|| {
        Error::Failed(format!("Patroni's configuration lacks {path} on a line of its own; put it back"))
    })
}

/// The bytes of a key's line and of the lines nested in it.
fn find(text: &str, path: &str) -> Option<Range<usize>> {
    let wanted: Vec<&str> = path.split('.').collect();
    let mut open_keys: Vec<(usize, &str)> = Vec::new();
    let mut found: Option<Range<usize>> = None;
    let mut end = 0;

    for line in text.split_inclusive('\n') {
        end += line.len();
        let content = line.trim_start();
        if content.is_empty() || content.starts_with('#') {
            continue;
        }

        let indent = line.len() - content.len();
        open_keys.retain(|(outer, _)| *outer < indent);
        open_keys.push((indent, content.split(':').next()?));
        if open_keys.iter().map(|(_, key)| key).take(wanted.len()).eq(&wanted) {
            found.get_or_insert(end - line.len()..end).end = end;
        } else if found.is_some() {
            break;
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_found_by_their_whole_path() {
        let text = "# About a.\na:\n  b:\n    c: 1\n\n  c: \"[::]:2\" # two\n# About b.\nb:\n  c: 3\n";
        assert_eq!(["a.b.c", "a.c", "b.c"].map(|path| get(text, path).unwrap()), ["1", "[::]:2", "3"]);
        assert_eq!(set(text, "b.c", "4").unwrap(), text.replace('3', "4"));
        assert_eq!(append(text, "a.b", "    d: 5\n").unwrap(), text.replace("1\n", "1\n    d: 5\n"));
        assert_eq!(remove(text, "a"), "# About b.\nb:\n  c: 3\n");
        assert!(set(text, "c", "4").is_err());
    }
}
