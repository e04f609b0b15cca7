//! Converts Slack's mrkdwn to Markdown.

use super::emoji;

/// Converts emphasis, links, emoji names and entities. Mentions keep Slack's ids, as `<@U1>` and `<#C1|name>`.
/// Escapes what Slack shows as it is but Markdown would format.
#[must_use]
pub fn markdown(text: &str) -> String {
    decode(&convert(text, true))
}

/// Like [`markdown`], for titles, names and footers, where an escape would show as a backslash.
pub(super) fn unescaped(text: &str) -> String {
    decode(&convert(text, false))
}

fn decode(text: &str) -> String {
    text.replace("&lt;", "<").replace("&gt;", ">").replace("&amp;", "&")
}

/// Recurses at most twice, because a span does not contain its own mark.
fn convert(text: &str, escapes: bool) -> String {
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(first) = rest.chars().next() {
        let is_in_word = out.ends_with(char::is_alphanumeric);
        let after = &rest[first.len_utf8()..];
        let span = match first {
            '`' => code(rest),
            'h' if rest.starts_with("http://") || rest.starts_with("https://") => Some(bare_url(rest)),
            '<' => bracketed(after).map(|(inner, rest)| (reference(inner), rest)),
            '*' | '~' if !is_in_word => emphasis(first, after, escapes),
            ':' if !out.ends_with(|c: char| c.is_ascii_digit()) => short_code(after),
            _ => None,
        };

        if let Some((converted, remainder)) = span {
            out.push_str(&converted);
            rest = remainder;
        } else {
            if escapes && is_markup(&out, first, after) {
                out.push('\\');
            }
            out.push(first);
            rest = after;
        }
    }
    out
}

/// Whether `mark` could start formatting that Slack does not have.
fn is_markup(before: &str, mark: char, after: &str) -> bool {
    match mark {
        '\\' => !after.starts_with(|c: char| c.is_alphanumeric() || c.is_whitespace()),
        '*' => after.starts_with(|c: char| !c.is_whitespace()),
        '_' => before.ends_with(['_', '\\']) || after.starts_with('_'),
        '|' | '~' => after.starts_with(mark),
        '#' => {
            let before = before.strip_suffix("&gt; ").unwrap_or(before);
            (before.is_empty() || before.ends_with('\n')) && after.starts_with([' ', '#'])
        }
        _ => false,
    }
}

/// Webhooks send addresses without brackets. An escape would change where they lead.
fn bare_url(text: &str) -> (String, &str) {
    let end = text.find(|c: char| c.is_whitespace() || matches!(c, '<' | '"' | '`'));
    let (url, rest) = text.split_at(end.unwrap_or(text.len()));
    (url.to_owned(), rest)
}

fn code(text: &str) -> Option<(String, &str)> {
    if let Some((block, rest)) = text.strip_prefix("```").and_then(|text| text.split_once("```")) {
        // Markdown would take the first word for the name of a language.
        return Some((format!("```\n{}\n```", without_links(block).trim_matches('\n')), rest));
    }

    let (inner, rest) = text[1..].split_once('`').filter(|(inner, _)| !inner.contains('\n'))?;
    Some((format!("`{}`", without_links(inner)), rest))
}

/// Slack turns addresses into links even in code.
fn without_links(code: &str) -> String {
    let mut parts = code.split('<');
    let mut out = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        match bracketed(part).filter(|(inner, _)| is_link(inner)) {
            Some((inner, rest)) => {
                out.extend([inner.split_once('|').map_or(inner, |(_, label)| label), rest])
            }
            None => out.extend(["<", part]),
        }
    }
    out
}

fn is_link(target: &str) -> bool {
    target.contains("://") || target.starts_with("mailto:") || target.starts_with("tel:")
}

/// Splits the text that follows `<` at its `>`.
fn bracketed(text: &str) -> Option<(&str, &str)> {
    let (inner, rest) = text.split_at(text.find(['<', '>'])?);
    Some((inner, rest.strip_prefix('>')?))
}

fn reference(inner: &str) -> String {
    let (target, label) = inner.split_once('|').unwrap_or((inner, ""));
    match target {
        "!channel" | "!everyone" => "@everyone".to_owned(),
        "!here" => "@here".to_owned(),
        _ if !target.starts_with('!') && !is_link(target) => format!("<{inner}>"),
        _ if label.is_empty() || label == target => target.to_owned(),
        _ if target.starts_with("http") => format!("[{label}]({})", target.replace(')', "%29")),
        _ => label.to_owned(),
    }
}

fn emphasis(mark: char, text: &str, escapes: bool) -> Option<(String, &str)> {
    let (inner, rest) = text.split_once(mark)?;
    let is_span = !inner.is_empty() && !inner.starts_with(' ') && !inner.contains('\n');
    let ends_word = !rest.starts_with(|c: char| c.is_alphanumeric() || c == mark);
    (is_span && ends_word).then(|| (format!("{mark}{mark}{}{mark}{mark}", convert(inner, escapes)), rest))
}

fn short_code(text: &str) -> Option<(String, &str)> {
    let (_, rest) = text.split_once(':')?;
    let tone = rest.strip_prefix(":skin-tone-").and_then(|tone| tone.split_once(':'));
    let rest = tone.map_or(rest, |(_, rest)| rest);
    Some((emoji(&text[..text.len() - rest.len() - 1])?, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn literal_text_is_escaped() {
        for (slack, expected) in [
            ("2*3*4 and a * b", r"2\*3\*4 and a * b"),
            ("*__init__.py* a_b _it_", r"**\_\_init\_\_.py** a_b _it_"),
            ("a || b || c | d", r"a \|| b \|| c | d"),
            (r"¯\_(ツ)_/¯ \\host\share", r"¯\\\_(ツ)_/¯ \\\host\share"),
            ("# of users\n#1 # a\n&gt; ## b", "\\# of users\n#1 # a\n> \\## b"),
            ("`a || __b__` <https://e.org/__a__>", "`a || __b__` https://e.org/__a__"),
            ("https://e.org/?q=__name__*2 2*3", r"https://e.org/?q=__name__*2 2\*3"),
        ] {
            assert_eq!(markdown(slack), expected);
        }
    }

    #[test]
    fn mrkdwn_becomes_markdown() {
        for (slack, expected) in [
            ("*bold ~gone~* _it_", "**bold ~~gone~~** _it_"),
            ("2*3*4 and a * b * c", r"2\*3\*4 and a * b * c"),
            ("&gt; a &amp;lt; b", "> a &lt; b"),
            (
                "<https://e.org/?a=1&amp;b|site> <https://e.org/*a*>",
                "[site](https://e.org/?a=1&b) https://e.org/*a*",
            ),
            ("<mailto:a@e.org|a@e.org> <!channel> <!subteam^S1|@ops>", "a@e.org @everyone @ops"),
            ("<@U1> <#C1|ops> < é", "<@U1> <#C1|ops> < é"),
            ("`*a* :tada:` ```ls <http://e.org|e.org>```", "`*a* :tada:` ```\nls e.org\n```"),
            (":tada::+1::skin-tone-4: :thinking_face: :flag-de: :ours: 1:100:2", "🎉👍🏽 🤔 🇩🇪 :ours: 1:100:2"),
        ] {
            assert_eq!(markdown(slack), expected);
        }
    }
}
