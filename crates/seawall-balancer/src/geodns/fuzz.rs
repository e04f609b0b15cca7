//! What must hold for any input to the query parser. `fuzz/` at the repository's root runs it under libFuzzer.

use hickory_proto::op;
use hickory_proto::serialize::binary::BinDecodable;

use super::query::{NAME_LEN_MAX, Query};

const HEADER_LEN: usize = 12;

/// hickory reads the same question and EDNS flags from a query that we accept.
pub(super) fn check(packet: &[u8]) {
    let Some(query) = Query::parse(packet).filter(|query| query.error.is_none()) else { return };
    let ours = query.question.expect("an accepted query has a question");
    assert!(ours.name.len() <= NAME_LEN_MAX);

    let theirs = op::Query::from_bytes(&packet[HEADER_LEN..]).expect("hickory accepts the question");
    let mut name = Vec::new();
    for label in theirs.name.iter() {
        name.push(label.len() as u8);
        name.extend_from_slice(label);
    }
    name.push(0);
    assert_eq!(ours.name, &name[..]);
    assert_eq!(ours.kind, u16::from(theirs.query_type));
    assert_eq!(ours.class, u16::from(theirs.query_class));

    // hickory also decodes the records and options that we skip, and may reject them.
    if let Ok(message) = op::Message::from_vec(packet) {
        let dnssec_ok = query.edns.map(|edns| edns.dnssec_ok);
        assert_eq!(dnssec_ok, message.edns.as_ref().map(|edns| edns.flags().dnssec_ok));
    }
}

#[test]
fn corpus_satisfies_the_properties() {
    let corpus = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/corpus/balancer-dns");
    for file in corpus.read_dir().unwrap() {
        check(&std::fs::read(file.unwrap().path()).unwrap());
    }
}
