//! Parses a command's arguments from left to right.

use seawall_net::resp::{Command, is_word, parse_int};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::errors::{NOT_A_NUMBER, SYNTAX};
use crate::call::{Data, GraphError, Time};
use crate::follower::ChangeCursor;
use crate::id::Id;
use crate::schema::{AssocKind, Field, Schema, encode_text};
use crate::transaction::{References, Values};

/// A complete RESP error message, including its prefix.
pub(super) type ParseError = String;

/// Field names with their values.
pub(super) type Pairs<'c> = Vec<(&'c [u8], &'c [u8])>;

/// The unit of the times in a read and its reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum TimeUnit {
    #[default]
    Seconds,
    /// With the option `MICROS`.
    Micros,
}

impl TimeUnit {
    /// The earliest time that an inclusive lower bound admits.
    pub(super) fn low(self, bound: u64) -> Result<Time, ParseError> {
        match self {
            TimeUnit::Seconds => {
                u32::try_from(bound).map(Time::from_seconds).map_err(|_| NOT_A_NUMBER.to_owned())
            }
            TimeUnit::Micros => Ok(Time::from_micros(bound)),
        }
    }

    /// The latest time that an inclusive upper bound admits.
    pub(super) fn high(self, bound: u64) -> Result<Time, ParseError> {
        self.low(bound).map(|time| if self == TimeUnit::Seconds { time.end_of_second() } else { time })
    }
}

/// The remaining arguments of a command.
#[derive(Clone)]
pub(super) struct Args<'c> {
    command: Command<'c>,
    index: usize,
    /// Set in a transaction.
    references: Option<&'c References>,
}

impl<'c> Args<'c> {
    /// Starts after the command name.
    pub(super) fn new(command: &Command<'c>) -> Args<'c> {
        Args { command: *command, index: 1, references: None }
    }

    pub(super) fn in_transaction(command: &Command<'c>, references: &'c References) -> Args<'c> {
        Args { references: Some(references), ..Args::new(command) }
    }

    /// A hash of all arguments. It is stored with an idempotency key, so it must not change between releases.
    pub(super) fn fingerprint(&self) -> u64 {
        self.command.from(1).fold(0, |hash, word| xxh3_64_with_seed(word, hash))
    }

    pub(super) fn encode(&self, fields: &[Field], pairs: &[(&[u8], &[u8])]) -> Result<Data, ParseError> {
        match self.references {
            Some(references) => references.encode(fields, Values::from_pairs(pairs)).map_err(invalid),
            None => encode_text(fields, pairs).map_err(|e| format!("ERR {e}")),
        }
    }

    pub(super) fn remaining(&self) -> usize {
        self.command.len() - self.index
    }

    fn peek(&self) -> Option<&'c [u8]> {
        self.command.get(self.index)
    }

    pub(super) fn next(&mut self) -> Option<&'c [u8]> {
        let word = self.peek()?;
        self.index += 1;
        Some(word)
    }

    /// The next argument; a syntax error if there is none.
    pub(super) fn required(&mut self) -> Result<&'c [u8], ParseError> {
        self.next().ok_or_else(|| SYNTAX.to_owned())
    }

    /// Consumes the next argument if it equals `word`, ignoring case.
    pub(super) fn accept(&mut self, word: &str) -> bool {
        let is_next = self.peek().is_some_and(|next| is_word(next, word));
        self.index += usize::from(is_next);
        is_next
    }

    /// Whether the next argument starts like a number.
    pub(super) fn is_number(&self) -> bool {
        self.peek().is_some_and(|word| matches!(word.first(), Some(b'0'..=b'9' | b'-')))
    }

    pub(super) fn number(&mut self, min: i64, max: i64) -> Result<i64, ParseError> {
        let number = parse_int(self.required()?).filter(|number| (min..=max).contains(number));
        number.ok_or_else(|| NOT_A_NUMBER.to_owned())
    }

    pub(super) fn next_u32(&mut self) -> Result<u32, ParseError> {
        self.number(0, i64::from(u32::MAX)).map(|number| number as u32)
    }

    /// A `GRAPH.CHANGES` cursor: the follower's incarnation (an id for each start) and a sequence number.
    pub(super) fn cursor(&mut self) -> Result<ChangeCursor, ParseError> {
        let mut number = || self.number(0, i64::MAX).map(|number| number as u64);
        Ok(ChangeCursor { incarnation: number()?, sequence: number()? })
    }

    pub(super) fn id(&mut self) -> Result<Id, ParseError> {
        let word = self.required()?;
        match parse_int(word) {
            Some(number) => Id::try_from(number).map_err(|e| format!("ERR {e}")),
            None => self.references.ok_or(NOT_A_NUMBER)?.resolve(word).map_err(invalid),
        }
    }

    /// One or more ids, up to the first non-numeric argument.
    pub(super) fn ids(&mut self, max: usize) -> Result<Vec<Id>, ParseError> {
        let mut ids = Vec::with_capacity(self.remaining().min(max));
        ids.push(self.id()?);
        while self.is_number() {
            if ids.len() == max {
                return Err(format!("ERR more than {max} ids"));
            }
            ids.push(self.id()?);
        }
        Ok(ids)
    }

    /// A time range bound, in a unit that a later option may choose.
    pub(super) fn time_bound(&mut self) -> Result<u64, ParseError> {
        self.number(0, Time::MAX.as_micros().cast_signed()).map(i64::unsigned_abs)
    }

    pub(super) fn assoc<'s>(&mut self, schema: &'s Schema) -> Result<&'s AssocKind, ParseError> {
        let name = self.required()?;
        let known = std::str::from_utf8(name).ok().and_then(|name| schema.assoc(name));
        known.ok_or_else(|| format!("ERR unknown association type '{}'", echo(name)))
    }

    /// All remaining arguments as name-value pairs.
    pub(super) fn pairs(&mut self) -> Result<Pairs<'c>, ParseError> {
        if self.remaining() == 0 || self.remaining() % 2 == 1 {
            return Err(SYNTAX.to_owned());
        }
        let mut pairs = Vec::with_capacity(self.remaining() / 2);
        while let (Some(name), Some(value)) = (self.next(), self.next()) {
            pairs.push((name, value));
        }
        Ok(pairs)
    }

    /// Fails if any argument remains.
    pub(super) fn finish(&self) -> Result<(), ParseError> {
        if self.remaining() == 0 { Ok(()) } else { Err(SYNTAX.to_owned()) }
    }
}

pub(super) fn invalid(error: GraphError) -> ParseError {
    format!("ERR {error}")
}

/// Maximum bytes of client input echoed in an error, as in Redis.
const ECHO_MAX: usize = 128;

/// Truncates client input for an error message.
pub(super) fn echo(word: &[u8]) -> String {
    String::from_utf8_lossy(&word[..word.len().min(ECHO_MAX)]).into_owned()
}
