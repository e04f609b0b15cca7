//! Writes small files in the format of <https://maxmind.github.io/MaxMind-DB/>.

use std::net::IpAddr;
use std::path::Path;

use serde_json::{Value, json};

#[derive(Clone, Copy)]
enum Branch {
    Empty,
    Node(usize),
    /// An offset in the data section.
    Record(usize),
}

/// Atomically replaces `file` with an IPv6 database of these networks, which must not overlap.
///
/// # Panics
/// If a network is not in CIDR notation, or the file cannot be written.
pub fn write(file: &Path, networks: &[(&str, Value)]) {
    let (mut nodes, mut data) = (vec![[Branch::Empty; 2]], Vec::new());
    for (network, record) in networks {
        let (address, len) = network.split_once('/').expect("a prefix length");
        let len: u32 = len.parse().expect("a prefix length");
        let (bits, len) = match address.parse().expect("an address") {
            IpAddr::V4(v4) => (v4.to_bits().into(), 96 + len),
            IpAddr::V6(v6) => (v6.to_bits(), len),
        };
        let (mut node, bit) = (0, |depth: u32| (bits >> (127 - depth) & 1) as usize);
        for depth in 0..len - 1 {
            node = if let Branch::Node(next) = nodes[node][bit(depth)] {
                next
            } else {
                nodes[node][bit(depth)] = Branch::Node(nodes.len());
                nodes.push([Branch::Empty; 2]);
                nodes.len() - 1
            };
        }
        nodes[node][bit(len - 1)] = Branch::Record(data.len());
        encode("", record, &mut data);
    }
    // The node count means "not found", and data starts 16 after it.
    let number = |branch: &Branch| match *branch {
        Branch::Empty => nodes.len(),
        Branch::Node(node) => node,
        Branch::Record(offset) => nodes.len() + 16 + offset,
    };
    let mut out: Vec<u8> =
        nodes.iter().flatten().flat_map(|branch| (number(branch) as u32).to_be_bytes()).collect();
    out.extend([0; 16].iter().chain(&data).chain(b"\xab\xcd\xefMaxMind.com"));
    let metadata = json!({
        "binary_format_major_version": 2, "binary_format_minor_version": 0, "build_epoch": 1, "database_type": "Test",
        "description": { "en": "Test" }, "ip_version": 6, "languages": [], "node_count": nodes.len(), "record_size": 32,
    });
    encode("", &metadata, &mut out);
    let new = file.with_extension("new");
    std::fs::write(&new, out).and_then(|()| std::fs::rename(new, file)).expect("write the database");
}

/// Appends a value. Sizes must be below 29, and numbers below 65,536.
fn encode(key: &str, value: &Value, out: &mut Vec<u8>) {
    match value {
        Value::String(text) => out.extend([2 << 5 | text.len() as u8].iter().chain(text.as_bytes())),
        Value::Number(number) => {
            let uint_type: &[u8] = match key {
                "build_epoch" => &[2, 9 - 7],
                "node_count" => &[6 << 5 | 2],
                _ => &[5 << 5 | 2],
            };
            out.extend(uint_type.iter().chain(&(number.as_u64().unwrap_or(0) as u16).to_be_bytes()));
        }
        Value::Object(map) => {
            out.push(7 << 5 | map.len() as u8);
            for (key, value) in map {
                encode("", &json!(key), out);
                encode(key, value, out);
            }
        }
        _ => out.extend([0, 11 - 7]),
    }
}
