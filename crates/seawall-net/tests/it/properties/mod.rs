//! What must hold for any input to the parsers. Each check panics on a violation. `fuzz/` at the repository's root
//! runs them under libFuzzer.

pub(crate) mod resp;
mod simple;
pub(crate) mod websocket;

type Check = fn(&[u8]);

/// Each target's seeds are in `tests/corpus/NAME/`.
pub(crate) const TARGETS: &[(&str, Check)] =
    &[("net-http", simple::request), ("net-resp", resp::check), ("net-websocket", websocket::frames)];

/// Single bytes, and a size that the fuzzer chooses through the last byte.
fn piece_sizes(input: &[u8]) -> [usize; 2] {
    [1, 2 + usize::from(input.last().copied().unwrap_or(0))]
}

#[test]
fn corpus_satisfies_the_properties() {
    let corpus = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/corpus");
    for (name, check) in TARGETS {
        for file in corpus.join(name).read_dir().unwrap() {
            let path = file.unwrap().path();
            println!("{}", path.display());
            check(&std::fs::read(path).unwrap());
        }
    }
}
