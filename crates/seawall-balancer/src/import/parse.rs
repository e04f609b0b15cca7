//! nginx's syntax, and `include`.

use std::fs::File;
use std::io::{self, Read};
use std::iter::Peekable;
use std::path::{Path, PathBuf};
use std::str::Chars;

use glob::MatchOptions;

use super::directive::Directive;
use super::{Error, Severity};

/// Of blocks and includes together. It also ends a file that includes itself.
const DEPTH_MAX: usize = 32;
/// Of all files, each counted whenever it is included.
const BYTES_MAX: u64 = 16 << 20;
/// Stock files that hold no access rule, so that a site can be imported on a machine without them.
const STOCK_FILES: [&str; 6] = [
    "mime.types",
    "proxy_params",
    "fastcgi_params",
    "fastcgi.conf",
    "uwsgi_params",
    "options-ssl-nginx.conf",
];
/// Stock directories whose files only load modules.
const MODULE_DIRS: [&str; 2] = ["nginx/modules", "modules-enabled"];
const WILDCARDS: [char; 3] = ['*', '?', '['];

/// Returns a nameless block. An `include` stays in the tree, after what it included.
pub(super) fn read(file: &Path, config_dir: &Path) -> Result<Directive, Error> {
    let mut reader = Reader { config_dir, bytes_left: BYTES_MAX };
    Ok(Directive { block: reader.file(file, 0)?, ..Directive::default() })
}

struct Reader<'a> {
    config_dir: &'a Path,
    bytes_left: u64,
}

impl Reader<'_> {
    fn file(&mut self, file: &Path, depth: usize) -> Result<Vec<Directive>, Error> {
        let mut bytes = Vec::new();
        File::open(file)
            .and_then(|opened| opened.take(self.bytes_left + 1).read_to_end(&mut bytes))
            .map_err(|cause| Error::Read { file: file.to_owned(), cause })?;

        let text = String::from_utf8_lossy(&bytes);
        let mut lexer =
            Lexer { file, chars: text.trim_start_matches('\u{feff}').chars().peekable(), line: 1 };
        let left = self.bytes_left.checked_sub(bytes.len() as u64);
        self.bytes_left = left.ok_or_else(|| lexer.error("the configuration exceeds 16 MiB"))?;
        self.block(&mut lexer, depth, None)
    }

    fn block(
        &mut self,
        lexer: &mut Lexer<'_>,
        depth: usize,
        end: Option<char>,
    ) -> Result<Vec<Directive>, Error> {
        if depth > DEPTH_MAX {
            return Err(lexer.error("blocks and includes are nested too deeply"));
        }

        let mut block = Vec::new();
        while lexer.skip_space() != end {
            let place = lexer.place();
            let mut directive = Directive { place, name: lexer.word()?, ..Directive::default() };
            while !matches!(lexer.skip_space(), Some(';' | '{')) {
                directive.args.push(lexer.word()?);
            }

            match lexer.advance() {
                Some('{') if directive.name.ends_with("_by_lua_block") => lexer.skip_lua()?,
                Some('{') => directive.block = self.block(lexer, depth + 1, Some('}'))?,
                _ if directive.name == "include" => block.extend(self.include(&directive, depth + 1)?),
                _ => {}
            }
            block.push(directive);
        }
        lexer.advance();
        Ok(block)
    }

    fn include(&mut self, include: &Directive, depth: usize) -> Result<Vec<Directive>, Error> {
        include.is_read.set(true);
        let files = self.matching_files(include).unwrap_or_else(|error| {
            include.refuse(error);
            Vec::new()
        });

        let mut included = Vec::new();
        for file in files {
            match self.file(&file, depth) {
                Err(error @ Error::Read { .. }) if STOCK_FILES.iter().any(|name| file.ends_with(name)) => {
                    include.differs(error)
                }
                Err(error @ Error::Read { .. }) => {
                    include.refuse(error);
                }
                result => included.extend(result?),
            }
        }
        Ok(included)
    }

    fn matching_files(&self, include: &Directive) -> io::Result<Vec<PathBuf>> {
        let name = include.arg(0);
        if !name.contains(WILDCARDS) {
            return Ok(vec![self.config_dir.join(name)]);
        }

        let base = PathBuf::from(glob::Pattern::escape(&self.config_dir.to_string_lossy()));
        let options = MatchOptions { require_literal_leading_dot: true, ..MatchOptions::new() };
        let found = glob::glob_with(&base.join(name).to_string_lossy(), options).map_err(io::Error::other)?;
        let files = found.collect::<Result<Vec<_>, _>>().map_err(io::Error::other)?;
        if files.is_empty() {
            self.report_no_match(include);
        }
        Ok(files)
    }

    /// nginx accepts a pattern without matches, but this may be a copy that lacks the files.
    fn report_no_match(&self, include: &Directive) {
        let is_literal = |dir: &&Path| !dir.to_string_lossy().contains(WILDCARDS);
        let literal = Path::new(include.arg(0)).ancestors().find(is_literal).unwrap_or(Path::new(""));
        let dir = self.config_dir.join(literal);

        if !dir.is_dir() && !MODULE_DIRS.iter().any(|name| dir.ends_with(name)) {
            include.refuse(format!(
                "{} is missing and may hold access rules; copy it, or create it empty if nginx has none",
                dir.display()
            ));
        } else if dir.starts_with(self.config_dir) {
            include.remark(Severity::Unneeded, "it matches no file");
        } else {
            include.differs("it matches no file on this machine");
        }
    }
}

struct Lexer<'a> {
    file: &'a Path,
    chars: Peekable<Chars<'a>>,
    line: usize,
}

impl Lexer<'_> {
    fn place(&self) -> String {
        format!("{}:{}", self.file.display(), self.line)
    }

    fn error(&self, problem: &'static str) -> Error {
        Error::Syntax { place: self.place(), problem }
    }

    fn advance(&mut self) -> Option<char> {
        let c = self.chars.next()?;
        self.line += usize::from(c == '\n');
        Some(c)
    }

    fn require(&mut self) -> Result<char, Error> {
        self.advance().ok_or_else(|| self.error("unexpected end of file; a quote, \";\" or \"}\" is missing"))
    }

    fn skip_line(&mut self) {
        while self.advance().is_some_and(|c| c != '\n') {}
    }

    /// Skips comments too, and returns the character that follows.
    fn skip_space(&mut self) -> Option<char> {
        loop {
            match *self.chars.peek()? {
                '#' => self.skip_line(),
                c if c.is_ascii_whitespace() => {
                    self.advance();
                }
                c => return Some(c),
            }
        }
    }

    /// Quotes, `#` and `}` are special only at the start of a word.
    fn word(&mut self) -> Result<String, Error> {
        let mut word = String::new();
        match self.require()? {
            ';' | '{' | '}' => return Err(self.error("unexpected \";\", \"{\" or \"}\"")),
            quote @ ('"' | '\'') => return self.quoted(quote),
            c => self.push(c, &mut word)?,
        }

        while let Some(c) = self
            .chars
            .next_if(|c| !c.is_ascii_whitespace() && *c != ';' && (*c != '{' || word.ends_with('$')))
        {
            self.push(c, &mut word)?;
        }
        Ok(word)
    }

    fn quoted(&mut self, quote: char) -> Result<String, Error> {
        let mut word = String::new();
        loop {
            match self.require()? {
                c if c == quote => return Ok(word),
                c => self.push(c, &mut word)?,
            }
        }
    }

    fn push(&mut self, c: char, word: &mut String) -> Result<(), Error> {
        if c != '\\' {
            word.push(c);
            return Ok(());
        }

        match self.require()? {
            'n' => word.push('\n'),
            'r' => word.push('\r'),
            't' => word.push('\t'),
            c @ ('"' | '\'' | '\\') => word.push(c),
            c => word.extend(['\\', c]),
        }
        Ok(())
    }

    fn skip_lua(&mut self) -> Result<(), Error> {
        let mut depth: usize = 1;
        while depth > 0 {
            match self.require()? {
                '{' => depth += 1,
                '}' => depth -= 1,
                '-' if self.chars.peek() == Some(&'-') => self.skip_line(),
                quote @ ('"' | '\'') => drop(self.quoted(quote)?),
                _ => {}
            }
        }
        Ok(())
    }
}
