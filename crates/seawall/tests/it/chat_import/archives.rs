//! Damaged exports, and those that point outside themselves.

use std::fs;

use serde_json::json;

use super::discord::{general, with_file};
use super::{import, write_directory, write_zip};
use crate::chat_server::ChatServer;
use crate::harness::assert_exit;

#[test]
fn bad_export_is_refused_before_anything_is_written() {
    let chat = ChatServer::start(&[]);
    let whole = general(&[with_file(10, "b.json")]);
    let endless = general(&[]).replace("[]", &format!("[\"{}\"]", "a".repeat(17 << 20)));
    let other = write_directory(&chat, "other", &[("notes.txt", "text".to_owned())]);

    for (path, error) in [
        (write_zip(&chat, "dense.zip", &[("users.json", " ".repeat(1 << 20))]), "expands to more than"),
        (
            write_directory(&chat, "cut", &[("a.json", whole[..whole.len() - 2].to_owned())]),
            "cannot read a.json",
        ),
        (write_directory(&chat, "endless", &[("a.json", endless)]), "larger than 16 MiB"),
        (
            write_directory(&chat, "posted", &[("a.json", whole.clone()), ("b.json", general(&[]))]),
            "looks like an export",
        ),
        (format!("{other}/notes.txt"), "cannot read"),
        (other, "found no export"),
    ] {
        assert_exit(&chat.run(None, &["import", &path, "--owner", "alice"]), 1, &[error]);
    }
    assert!(chat.json(None, &["user", "list"]).is_empty());
}

#[test]
fn names_and_links_reach_nothing_outside_the_export() {
    let chat = ChatServer::start(&[]);
    let outside = chat.up.site.dir.join("outside.txt");
    fs::write(&outside, "mine").unwrap();

    let messages =
        [with_file(10, "../outside.txt"), with_file(11, outside.to_str().unwrap()), with_file(12, "link")];
    let directory = write_directory(&chat, "export", &[("a.json", general(&messages))]);
    std::os::unix::fs::symlink(&outside, format!("{directory}/link")).unwrap();
    let totals = import(&chat, &directory, &["--skip-missing-files"]);
    assert_eq!(totals["skipped"], json!({"file that is not in the export": 3}));

    let entries = [("a.json", general(&[])), (outside.to_str().unwrap(), "theirs".to_owned())];
    import(&chat, write_zip(&chat, "export.zip", &entries), &[]);
    assert_eq!(fs::read_to_string(&outside).unwrap(), "mine");
}
