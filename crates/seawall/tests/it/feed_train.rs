//! Tests `seawall feed train` and loads the trained model into a running feed.

use std::fmt::Write;
use std::fs;

use seawall_policy::Rng;

use crate::harness::{Site, assert_contains, assert_exit, seawall, stdout_of};

/// Generates an interaction log of 60 users. Each picks one of two favourites `habit` percent of the time,
/// and otherwise the user that last contacted them or a random user. With `habit` 0 every target is random.
fn interaction_log(habit: u64) -> String {
    let (mut rng, mut text) = (Rng::new(7), "# source target time\n".to_owned());
    let mut last = vec![0; 60];
    for time in 0..24_000_u64 {
        let from = rng.below(60);
        let favourite = (from + 1 + 7 * rng.below(2)) % 60;
        let random_user = rng.below(60);
        let to = match rng.below(100) {
            draw if draw < habit => favourite,
            draw if habit == 0 || draw < habit + 20 => random_user,
            _ => last[from as usize],
        };
        if to != from {
            last[to as usize] = from;
            writeln!(text, "{from} {to} {}", 1_700_000_000 + time * 60).unwrap();
        }
    }
    text
}

#[test]
fn model_is_trained_published_and_rolled_back() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).display().to_string();
    let (file, model) = (path("record.txt"), path("model.json"));
    let train = || seawall(&["feed", "train", "--interactions", &file, "--report", "--out", &model]);
    fs::write(&file, "1 2 1700000000\n1 x 1700000001\n").unwrap();
    assert_exit(&train(), 1, &["line 2"]);

    fs::write(&file, interaction_log(0)).unwrap();
    let rejected = train();
    assert_eq!(rejected.status.code(), Some(3), "random data must not produce a model: {rejected:?}");
    assert!(!fs::exists(&model).unwrap());

    fs::write(&file, interaction_log(70)).unwrap();
    assert_contains(&stdout_of(&train()), &["chronological"]);

    let site = Site::new(dir.path());
    let _up = site.start(&["registry", "graph", "feed"]);
    let server = site.feed.to_string();
    let run = |args: &[&str]| stdout_of(&seawall(&[&["feed", "--addr", &server], args].concat()));
    run(&["model", "add", &model]);
    assert!(run(&["--json", "model", "list"]).contains(r#""version":1"#));
    run(&["model", "use", "0"]);
}
