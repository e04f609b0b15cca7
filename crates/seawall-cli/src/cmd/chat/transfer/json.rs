//! Reads a JSON list of any length, one element at a time.

use std::cell::Cell;
use std::fmt;
use std::io::{self, BufRead, BufReader, Read};

use serde::de::{self, DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::Value;
use serde_json::value::RawValue;

use super::archive::Archive;
use crate::exit::Failure;

const ELEMENT_MIB_MAX: usize = 16;
const BYTE_ORDER_MARK: &[u8] = b"\xEF\xBB\xBF";

type Sink<'a> = dyn FnMut(&str) -> Result<(), Failure> + 'a;

/// Passes on the text of each element. The file is a list, or an object with the list `messages`.
pub(super) fn each(archive: &Archive, name: &str, sink: &mut Sink<'_>) -> Result<(), Failure> {
    let consumed = Cell::new(0);
    let mut elements = Elements { sink, consumed: &consumed, failure: None };
    let result = archive.read(name, |file| {
        let mut reader = BufReader::new(Bounded { file, consumed: &consumed });
        if reader.fill_buf()?.starts_with(BYTE_ORDER_MARK) {
            reader.consume(BYTE_ORDER_MARK.len());
        }

        let mut json = serde_json::Deserializer::from_reader(reader);
        DeserializeSeed::deserialize(&mut elements, &mut json)?;
        Ok(json.end()?)
    });
    elements.failure.map_or(result, Err)
}

/// A string that is not empty.
pub(super) fn text(value: &Value) -> Option<String> {
    value.as_str().filter(|text| !text.is_empty()).map(str::to_owned)
}

pub(super) fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

struct Bounded<'a, R> {
    file: R,
    /// Bytes since the end of the last element.
    consumed: &'a Cell<usize>,
}

impl<R: Read> Read for Bounded<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.consumed.get() > ELEMENT_MIB_MAX << 20 {
            return Err(io::Error::other(format!("one element is larger than {ELEMENT_MIB_MAX} MiB")));
        }

        let length = self.file.read(buffer)?;
        self.consumed.set(self.consumed.get() + length);
        Ok(length)
    }
}

struct Elements<'a, 'sink> {
    sink: &'a mut Sink<'sink>,
    consumed: &'a Cell<usize>,
    /// The sink's error, which serde cannot carry.
    failure: Option<Failure>,
}

impl<'de> DeserializeSeed<'de> for &mut Elements<'_, '_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<(), D::Error> {
        json.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for &mut Elements<'_, '_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list")
    }

    /// Go programs write an empty list as null.
    fn visit_unit<E: de::Error>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<(), A::Error> {
        while let Some(element) = list.next_element::<Box<RawValue>>()? {
            self.consumed.set(0);
            if let Err(failure) = (self.sink)(element.get()) {
                self.failure = Some(failure);
                return Err(de::Error::custom("stopped"));
            }
        }
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<(), A::Error> {
        let mut has_list = false;
        while let Some(key) = object.next_key::<String>()? {
            if key == "messages" {
                has_list = true;
                object.next_value_seed(&mut *self)?;
            } else {
                object.next_value::<IgnoredAny>()?;
            }
        }
        if has_list { Ok(()) } else { Err(de::Error::custom("expected a list")) }
    }
}
