//! Replays the fuzz corpus. `fuzz/` at the repository's root runs the same properties under libFuzzer.

mod properties;

use std::path::Path;

#[test]
fn corpus_satisfies_the_properties() {
    let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/corpus");
    assert_eq!(corpus.read_dir().unwrap().count(), properties::TARGETS.len(), "one directory per target");
    for (name, check) in properties::TARGETS {
        for file in corpus.join(name).read_dir().unwrap() {
            let path = file.unwrap().path();
            println!("{}", path.display());
            check(&std::fs::read(path).unwrap());
        }
    }
}
