//! The search tokenizer.
//!
//! In scripts with word separators, a token is a run of letters and digits, lowercased and without accents.
//! Other scripts have no separators (Chinese, Japanese, Thai) or add too many suffixes for whole words to
//! match (Korean). Such text is indexed as unigrams and bigrams and queried as bigrams: 東京 finds 東京都, and 京
//! finds both. Each emoji or pictograph is a token.
//!
//! There is no stemming and no stop word list: both are language-specific, and a channel may mix languages.

use tantivy::tokenizer::{AsciiFoldingFilter, TextAnalyzer, Token, TokenStream, Tokenizer};
use unicode_normalization::UnicodeNormalization;

use super::limits::WORD_MAX;

pub(super) fn document_analyzer() -> TextAnalyzer {
    TextAnalyzer::builder(MessageTokenizer { is_query: false }).filter(AsciiFoldingFilter).build()
}

/// The distinct tokens of a query. A document matches if it has all of them.
pub(super) fn query_tokens(text: &str) -> Vec<String> {
    let mut analyzer =
        TextAnalyzer::builder(MessageTokenizer { is_query: true }).filter(AsciiFoldingFilter).build();
    let mut words = Vec::new();
    analyzer.token_stream(text).process(&mut |token| words.push(token.text.clone()));
    words.sort_unstable();
    words.dedup();
    words
}

/// `text` in lower case and without accents.
pub(crate) fn fold(text: &str) -> String {
    if text.is_ascii() {
        return text.to_ascii_lowercase();
    }
    let letters = text.nfkd().flat_map(char::to_lowercase).filter(|c| classify(*c) != CharClass::Combining);
    letters.map(|c| if c == 'ς' { 'σ' } else { c }).collect()
}

#[derive(Clone)]
struct MessageTokenizer {
    is_query: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum CharClass {
    /// Part of a word.
    Letter,
    /// Part of a script that is split into unigrams and bigrams.
    Unsegmented,
    /// A token by itself.
    Pictograph,
    /// A combining mark or joiner. It is dropped and does not end a word.
    Combining,
    Separator,
}

fn classify(c: char) -> CharClass {
    match u32::from(c) {
        0x0300..=0x036F | 0xFE00..=0xFE0F | 0x200D => CharClass::Combining,
        // The vowel points of Hebrew and Arabic, which writers mostly omit.
        0x0591..=0x05BD | 0x05BF | 0x05C1 | 0x05C2 | 0x05C7 | 0x064B..=0x065F | 0x0670 => {
            CharClass::Combining
        }
        // The whole block, because these scripts' vowel signs and tone marks are not alphanumeric.
        0x0E00..=0x0EFF | 0x1000..=0x109F | 0x1780..=0x17DD => CharClass::Unsegmented,
        0x3040..=0x30FF | 0x31F0..=0x31FF | 0x3400..=0x4DBF | 0x4E00..=0x9FFF if c.is_alphanumeric() => {
            CharClass::Unsegmented
        }
        0xAC00..=0xD7A3 | 0xF900..=0xFAFF | 0xFF66..=0xFF9F | 0x2_0000..=0x3_FFFF => CharClass::Unsegmented,
        0x2190..=0x2BFF | 0x1_F000..=0x1_FAFF => CharClass::Pictograph,
        _ if c.is_alphanumeric() => CharClass::Letter,
        // The virama, which joins consonants in Indic scripts, is part of the word.
        0x094D | 0x09CD | 0x0A4D | 0x0ACD | 0x0B4D | 0x0BCD | 0x0C4D | 0x0CCD | 0x0D4D => CharClass::Letter,
        _ => CharClass::Separator,
    }
}

/// Tokenizes eagerly, which is fine for the few thousand characters of a message.
fn split(text: &str, is_query: bool) -> Vec<String> {
    let mut words = Vec::new();
    let mut word = String::new();
    let mut run: Vec<char> = Vec::new();
    for c in text.chars() {
        let class = classify(c);
        if class == CharClass::Combining {
            continue;
        }
        if class != CharClass::Letter {
            flush_word(&mut word, &mut words);
        }
        if class != CharClass::Unsegmented {
            flush_ngrams(&mut run, is_query, &mut words);
        }
        match class {
            CharClass::Letter => word.push(c),
            CharClass::Unsegmented => run.push(c),
            CharClass::Pictograph => words.push(c.to_string()),
            CharClass::Combining | CharClass::Separator => {}
        }
    }
    flush_word(&mut word, &mut words);
    flush_ngrams(&mut run, is_query, &mut words);
    words
}

fn flush_word(word: &mut String, words: &mut Vec<String>) {
    let letters = fold(word).chars().take(WORD_MAX).collect::<String>();
    word.clear();
    if !letters.is_empty() {
        words.push(letters);
    }
}

fn flush_ngrams(run: &mut Vec<char>, is_query: bool, words: &mut Vec<String>) {
    if !is_query || run.len() == 1 {
        words.extend(run.iter().map(char::to_string));
    }
    words.extend(run.windows(2).map(|pair| pair.iter().collect::<String>()));
    run.clear();
}

impl Tokenizer for MessageTokenizer {
    type TokenStream<'a> = Tokens;
    fn token_stream<'a>(&'a mut self, text: &'a str) -> Tokens {
        Tokens { words: split(text, self.is_query).into_iter(), token: Token::default() }
    }
}

struct Tokens {
    words: std::vec::IntoIter<String>,
    token: Token,
}

impl TokenStream for Tokens {
    fn advance(&mut self) -> bool {
        let Some(word) = self.words.next() else { return false };
        self.token.text = word;
        self.token.position = self.token.position.wrapping_add(1);
        true
    }

    fn token(&self) -> &Token {
        &self.token
    }

    fn token_mut(&mut self) -> &mut Token {
        &mut self.token
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn document_tokens(text: &str) -> Vec<String> {
        let mut words = Vec::new();
        document_analyzer().token_stream(text).process(&mut |token| words.push(token.text.clone()));
        words
    }

    #[test]
    fn words_are_lowercased_and_folded() {
        assert_eq!(document_tokens("Don't PANIC, 42!"), ["don", "t", "panic", "42"]);
        assert_eq!(document_tokens("Élan e\u{301}lan ÜBER straße"), ["elan", "elan", "uber", "strasse"]);
        assert_eq!(document_tokens("ПРИВЕТ Γειά हिन्दी"), ["привет", "γεια", "हिन्दी"]);
        for [text, query] in [["İstanbul", "istanbul"], ["οδός", "ΟΔΟΣ"], ["ёлка", "елка"], ["שָׁלוֹם", "שלום"]]
        {
            assert_eq!(document_tokens(text), query_tokens(query));
        }
    }

    #[test]
    fn unsegmented_scripts_match_by_bigram() {
        assert_eq!(document_tokens("東京都"), ["東", "京", "都", "東京", "京都"]);
        assert_eq!(query_tokens("東京都"), ["京都", "東京"]);
        assert_eq!(query_tokens("京"), ["京"]);
        for (text, part) in [("สวัสดีครับ", "สวัสดี"), ("안녕하세요", "안녕"), ("こんにちは世界", "世界")]
        {
            let text = document_tokens(text);
            assert!(query_tokens(part).iter().all(|word| text.contains(word)), "{part}");
        }
    }

    #[test]
    fn emoji_are_tokens_and_punctuation_is_not() {
        assert_eq!(document_tokens("on🔥fire ❤\u{fe0f}"), ["on", "🔥", "fire", "❤"]);
        for input in ["", "  ", "\"'`", "+-&|!(){}[]^~*?:\\/", "\u{0}\u{7}", "、。！"] {
            assert_eq!(query_tokens(input), [] as [&str; 0], "{input:?}");
        }
    }

    #[test]
    fn query_syntax_is_treated_as_text() {
        assert_eq!(query_tokens("a AND NOT content:b^2"), ["2", "a", "and", "b", "content", "not"]);
        assert_eq!(query_tokens("twice Twice"), ["twice"]);
    }

    #[test]
    fn long_words_match_by_prefix() {
        let long = "a".repeat(2000);
        assert_eq!(document_tokens(&long), ["a".repeat(WORD_MAX)]);
        assert_eq!(query_tokens(&long), document_tokens(&long));
    }
}
