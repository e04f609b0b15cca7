//! Tests of the input reader, from bytes to values.

use std::io::{self, Read};

use proptest::prelude::*;

use super::dates::DateOrder;
use super::layout::{Layout, Schema};
use super::numbers::Decimal;
use super::values::{Conventions, Values, is_numeric};
use super::*;

const SCHEMA: Schema<'static> =
    Schema { is_column: &|key| matches!(key, "id" | "fullname"), is_value: is_numeric, allows_spaces: false };

/// Each record as `line id name`.
fn read(source: &Source) -> Result<Vec<String>, String> {
    let all = || {
        let (mut records, mut rows) =
            (Layout::detect(source, &SCHEMA)?.records(source, &SCHEMA)?, Vec::new());
        while let Some(record) = records.next()? {
            let cell = |key| record.get(record.header.find_all(&[key]).first().copied()).unwrap_or_default();
            rows.push(format!("{} {} {}", record.line, cell("id"), cell("fullname")));
        }
        Ok(rows)
    };
    all().map_err(|error: Error| error.to_string())
}

/// A pipe that delivers one byte at a time, so that every sequence is split somewhere.
struct Trickle(io::Cursor<Vec<u8>>);

impl Read for Trickle {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(&mut buffer[..1])
    }
}

#[test]
fn all_encodings_and_line_endings_give_same_records() {
    for end in ["\n", "\r\n", "\r"] {
        let text = ["id,full_name", "1,\"Zoë", "€\"", "", "2,café"].join(end);
        let with_bom = format!("\u{feff}{text}");
        let utf16 =
            |text: &str, order: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(order).collect::<Vec<_>>();
        for bytes in [
            text.clone().into_bytes(),
            with_bom.clone().into_bytes(),
            utf16(&with_bom, u16::to_le_bytes),
            utf16(&with_bom, u16::to_be_bytes),
            utf16(&text, u16::to_le_bytes),
            utf16(&text, u16::to_be_bytes),
            encoding_rs::WINDOWS_1252.encode(&text).0.into_owned(),
        ] {
            let trickle = Box::new(Trickle(io::Cursor::new(bytes.clone())));
            for source in [Source::from_bytes(&bytes), Source::pipe(trickle, None)] {
                assert_eq!(read(&source).unwrap(), ["2 1 Zoë\n€", "5 2 café"], "{}", bytes.escape_ascii());
            }
        }
    }
}

#[test]
fn other_encodings_require_the_encoding_option() {
    let bytes = encoding_rs::WINDOWS_1251.encode("id,full_name\n1,Мария\n").0.into_owned();
    let error = read(&Source::from_bytes(&bytes)).unwrap_err();
    assert!(error.starts_with("line 2: ") && error.contains("--encoding"), "{error}");
    let named = Some(encoding_rs::WINDOWS_1251);
    assert_eq!(read(&Source::pipe(Box::new(io::Cursor::new(bytes)), named)).unwrap(), ["2 1 Мария"]);
}

#[test]
fn all_table_and_json_layouts_give_same_cells() {
    for text in [
        "id,full_name\n1,\"A, b\"\n2,\n",
        "ID;Full Name\n1;A, b\n2\n",
        "fullName\tid\nA, b\t1\n\t2\n",
        "id|full name|\n1|A, b|\n2||\n",
        "sep=;\nid;full_name\n1;A, b\n2;\n",
        "\"id\", \"full_name\"\n 1 , \"A, b\"\n2\n",
        "Report 2024,\nid,\n,\n# exported today\nid,full_name\n,\n1,\"A, b\"\n  \nid,full_name\n2,\nTotal,3\n",
        "#,id,full_name\n7,1,\"A, b\"\n8,2,\n",
        "```csv\nid,full_name\n1,\"A, b\"\n2,\n```\n",
        "// note\n{\"id\":1,\"full_name\":\"A, b\"}\n\n{\"Full Name\":null,\"ID\":\"2\"}\n",
        "[\n {\n  \"id\": 1,\n  \"full_name\": \"A, b\", \"x\": [\"]\\\"\"]\n },\n {\"id\": 2}\n]\n",
        "{\n \"id\": 1,\n \"data\": [5],\n \"full_name\": \"A, b\"\n}\n{\n \"id\": 2\n}",
        r#"{"total":2,"data":[{"id":1,"full_name":"A, b"},{"id":2}],"next":null}"#,
        r#"{"shortUrls":{"data":[{"id":1,"full_name":"A, b"},{"id":2}],"pagination":{"page":1}}}"#,
        r#"{"links":{"link_1":{"id":1,"full_name":"A, b"},"link_2":{"id":2}},"stats":{"n":2}}"#,
    ] {
        let rows =
            read(&Source::from_bytes(text.as_bytes())).unwrap_or_else(|error| panic!("{error}\n{text}"));
        let cells: Vec<_> = rows.iter().map(|row| row.split_once(' ').unwrap().1).collect();
        assert_eq!(cells, ["1 A, b", "2 "], "{text}");
    }
}

#[test]
fn malformed_input_reports_line_and_cause() {
    for (bytes, expected) in [
        (&b"id,full_name\n1,a\n2,b,c\n"[..], "line 3: 3 fields, where 2 are expected"),
        (b"id,full_name\n1,a\n2;b\n", "line 3: 1 fields"),
        (b"id,full_name,x\n1,a,b\n2,cut", "line 3: 2 fields"),
        (b"id,full_name\n1,\"a\n2,b\n", "line 2: a quote is not closed"),
        (b"id,full_name\n1,\"a\n2,\"b\"\n", "line 2: a quote is not closed"),
        (b"id,full_name\n1,caf\xc3\xa9\n2,caf\xe9\n", "line 3: not valid in the file's encoding"),
        (b"id,full_name\n1,caf\xe9\n2,caf\xc3\xa9\n", "line 3: not valid in the file's encoding"),
        (b"{\"id\":1}\n{\"id\":2,}\n", "line 2: not one JSON object: trailing comma"),
        (b"[{\"id\":1},\n{\"id\":2}", "line 2: the JSON ends before its closing bracket"),
        (b"PK\x03\x04 and so on", "it is a spreadsheet workbook"),
    ] {
        let error = read(&Source::from_bytes(bytes)).unwrap_err();
        assert!(error.starts_with(expected), "{error}");
    }
}

/// A reader that fails if the code under test reads this far.
struct Unreachable;

impl Read for Unreachable {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        Err(io::Error::other("read far past the limit"))
    }
}

#[test]
fn endless_line_is_rejected_at_the_limit() {
    for (start, filler) in [
        ("", b'x'),
        ("", b' '),
        ("#", b'x'),
        ("id\n1\n", b'x'),
        ("{\"id\":\"", b'x'),
        ("[{\"id\":", b'['),
        ("id,x\n1,\"", b'\n'),
    ] {
        let pipe =
            Box::new(start.as_bytes().chain(io::repeat(filler).take(4 * LINE_MAX as u64)).chain(Unreachable));
        let error = read(&Source::pipe(pipe, None)).unwrap_err();
        assert!(error.starts_with("line ") && error.contains("65536 bytes"), "{start}: {error}");
    }
}

#[test]
fn one_line_json_document_may_exceed_record_limit() {
    let text = format!("{{\"data\":[{}{{\"id\":1}}]}}", "{\"id\":1},".repeat(10_000));
    assert_eq!(read(&Source::from_bytes(text.as_bytes())).unwrap().len(), 10_001);
}

/// Infers the conventions of a file that has these cells in one column.
fn survey(cells: &[&str], args: &Conventions) -> Values {
    let source = Source::from_bytes(format!("id;x\n{};\n", cells.join(";\n")).as_bytes());
    let layout = Layout::detect(&source, &SCHEMA).unwrap();
    Values::infer(&source, &layout, layout.records(&source, &SCHEMA).unwrap(), args, &|_| Ok(vec![0]))
        .unwrap()
}

/// Parses the first cell as a timestamp.
fn instant(cells: &[&str], args: &Conventions) -> Result<String, String> {
    let at = survey(cells, args).instant(2, cells[0]).map_err(|error| error.to_string())?;
    at.map(|at| at.to_string()).ok_or_else(|| "no date".to_owned())
}

#[test]
fn common_date_formats_give_the_same_instant() {
    for date in [
        "2024-03-21T21:30:00Z",
        "2024-03-21 21:30",
        "2024-03-21T22:30:00.000+01:00",
        "2024-03-22T03:00:00+0530",
        "2024-03-21 17:30:00-04",
        "2024-03-21 21:30:00 +0000 UTC",
        "2024/03/21 21:30:00",
        "21.3.2024 21:30",
        "21.03.24, 21:30",
        "21/03/2024 21:30",
        "3/21/24 9:30 PM",
        "March 21st, 2024 at 9:30pm",
        "21-Mar-24 21:30",
        "Thu, 21 Mar 2024 21:30:00 GMT",
        "Thu Mar 21 2024 22:30:00 GMT+0100 (Central European Standard Time)",
        "21/Mar/2024:21:30:00 +0000",
        "1711056600",
        "1711056600000",
        "1711056600000000000",
        "45372,8958333",
    ] {
        assert_eq!(
            instant(&[date], &Conventions::default()).as_deref(),
            Ok("2024-03-21T21:30:00Z"),
            "{date}"
        );
    }
    for other in
        ["2024-02-30", "2024-03-21 25:00", "2024-03-21 21:30 CST", "yesterday", "2024", "21:30", "3/21"]
    {
        assert_eq!(instant(&[other], &Conventions::default()), Err("no date".to_owned()), "{other}");
    }
    let zone = jiff::tz::TimeZone::fixed(jiff::tz::offset(2));
    let args = Conventions { time_zone: Some(zone), ..Conventions::default() };
    assert_eq!(instant(&["2024-03-21 23:30"], &args).unwrap(), "2024-03-21T21:30:00Z");
}

#[test]
fn date_order_is_inferred_or_given_never_guessed() {
    let defaults = Conventions::default();
    let error = instant(&["01/02/2024", "03/04/2024"], &defaults).unwrap_err();
    assert!(error.contains("2024-02-01 (--date-order dmy) or 2024-01-02 (--date-order mdy)"), "{error}");
    assert!(instant(&["24/03/01"], &defaults).unwrap_err().contains("--date-order ymd"));
    let late_evidence = [vec!["01/02/2024"; 1_500], vec!["13/02/2024"]].concat();
    assert_eq!(instant(&late_evidence, &defaults).unwrap(), "2024-02-01T00:00:00Z");
    assert_eq!(instant(&["01/02/2024", "02/13/2024"], &defaults).unwrap(), "2024-01-02T00:00:00Z");
    let args = Conventions { date_order: Some(DateOrder::Mdy), ..Conventions::default() };
    assert_eq!(instant(&["01/02/2024"], &args).unwrap(), "2024-01-02T00:00:00Z");
    let mixed = survey(&["13/02/2024", "02/13/2024"], &defaults).instant(3, "02/13/2024").unwrap_err();
    assert!(mixed.message.contains("not in the order of the file's other dates"), "{mixed}");
}

#[test]
fn decimal_mark_is_inferred_or_given_never_guessed() {
    let number = |cells: &[&str], decimal| {
        let values = survey(cells, &Conventions { decimal, ..Conventions::default() });
        values.number(2, cells[0]).map(|number| number.unwrap().parse::<f64>().unwrap())
    };
    for cell in ["1234.5", "1234,5", "1,234.5", "1.234,5", "1\u{a0}234,5", "1'234.5", "1.2345E+03"] {
        assert_eq!(number(&[cell], None), Ok(1234.5), "{cell}");
    }
    for cell in ["1,234", "1.234"] {
        assert!(number(&[cell], None).unwrap_err().message.contains("--decimal"), "{cell}");
    }
    assert_eq!(number(&["1.234", "0,5"], None), Ok(1234.0));
    assert_eq!(number(&["1.234", "0.5"], None), Ok(1.234));
    assert_eq!(number(&["1,234"], Some(Decimal::Comma)), Ok(1.234));
}

proptest! {
    #[test]
    fn quoted_cells_round_trip(name in "[a-z][a-zé€ ,;|\t\"\n#]{0,12}[a-z]", separator in "[,;\t|]") {
        let text = format!("id{separator}full_name\n1{separator}\"{}\"\n", name.replace('"', "\"\""));
        prop_assert_eq!(read(&Source::from_bytes(text.as_bytes())), Ok(vec![format!("2 1 {name}")]));
    }

    #[test]
    fn arbitrary_input_parses_or_reports_a_line(text in "(id,x\n|\\{|\\[\\{|\\{\"data\":)[]\\[{}\",:;\n\r\\\\ 1aé#]{0,40}") {
        if let Err(error) = read(&Source::from_bytes(text.as_bytes())) {
            prop_assert!(error.starts_with("line "), "{error}");
        }
    }
}
