//! Verifying and preparing a rebuilt directory.

use seawall_backup::finish::Report;
use seawall_net::host::chain;

use super::*;

/// A rebuilt directory with three posts in two shards.
fn rebuilt(change: impl FnOnce(&Store)) -> TempDir {
    let data = tempdir().unwrap();
    let posts = Store::open(data.path(), "posts", 2);
    posts.put(0, &[(1, 1), (2, 1)]);
    posts.put(1, &[(3, 1)]);
    change(&posts);
    write(data.path(), "format", "1\n");
    Mirror::start(data.path()).1.dir
}

fn run(dir: &TempDir, seed: u64) -> Result<Report, String> {
    let report = finish(dir.path(), SETS, clock(), seed).map_err(|error| chain(&error))?;
    report.damaged.get("posts").cloned().map_or(Ok(report), Err)
}

fn overwrite(dir: &TempDir, offset: u64, bytes: &[u8]) {
    File::options()
        .write(true)
        .open(dir.path().join("posts-0.db"))
        .unwrap()
        .write_all_at(bytes, offset)
        .unwrap();
}

#[test]
fn shards_are_counted_and_each_gets_a_new_history() {
    const HISTORY: Sql = Sql { name: "history", text: "SELECT value FROM sw_meta WHERE name = 'history'" };
    let (dir, mut histories) = (rebuilt(|_| {}), std::collections::BTreeSet::new());
    for seed in [1, 2] {
        let report = run(&dir, seed).unwrap();
        let shards: Vec<_> = report.shards.iter().map(|shard| (shard.name.as_str(), shard.rows)).collect();
        assert_eq!(shards, [("posts-0", 2), ("posts-1", 1)]);
        assert_eq!(report.shards[0].bytes, dir.path().join("posts-0.db").metadata().unwrap().len());
        let posts = Store::open(dir.path(), "posts", 2);
        for shard in posts.set.iter() {
            let rows =
                posts.runtime.block_on(shard.read(Freshness::Primary, &HISTORY, Vec::new())).unwrap().rows;
            let history: i64 = rows[0].text(0).unwrap().parse().unwrap();
            assert!(history > 0);
            histories.insert(history);
        }
        assert_eq!(histories.len() as u64, seed);
    }
}

#[test]
fn damaged_and_newer_directories_are_refused() {
    let refused = |expected: &str, damage: &dyn Fn(&TempDir)| {
        let dir = rebuilt(|_| {});
        damage(&dir);
        let error = run(&dir, 1).unwrap_err();
        assert!(error.contains(expected), "{error}");
    };
    refused("use a newer seawall", &|dir| _ = write(dir.path(), "format", "2\n"));
    // SQLite's `user_version`.
    refused("has format 99", &|dir| overwrite(dir, 60, &99_u32.to_be_bytes()));
    refused("posts-1 is missing", &|dir| fs::remove_file(dir.path().join("posts-1.db")).unwrap());
    refused("posts-0.db", &|dir| overwrite(dir, 0, b"something else"));
    refused("posts-0.db is corrupt", &|dir| {
        overwrite(dir, dir.path().join("posts-0.db").metadata().unwrap().len() - 4096, &[0xff; 4096]);
    });

    let misplaced = rebuilt(|posts| posts.put_with_key(0, posts.set.get(1).hk_min(), &[(4, 1)]));
    assert!(run(&misplaced, 1).unwrap_err().contains("1 rows of item belong to other shards"));
    let older_build = finish(rebuilt(|_| {}).path(), &[("posts", &[])], clock(), 1);
    assert!(older_build.unwrap_err().to_string().contains("has schema 1"));
}

#[test]
fn forwarding_file_is_reported() {
    const FORWARD: Sql =
        Sql { name: "forward", text: "INSERT INTO sw_meta VALUES ('moved_to', 'postgres://127.0.0.1:1/db')" };
    let dir = rebuilt(|posts| {
        let (shard, ops) =
            (posts.set.get(0), vec![Op { sql: &FORWARD, args: Vec::new(), expect: Expect::Any }]);
        let batch = Batch { hk: shard.hk_min(), key: None, owned: None, ops, tell: Vec::new() };
        let outcome = posts.runtime.block_on(shard.write(batch, posts.clock.now() + HANG));
        assert!(matches!(outcome, WriteOutcome::Committed { .. }), "{outcome:?}");
    });
    let shards: Vec<_> =
        run(&dir, 1).unwrap().shards.into_iter().map(|shard| (shard.rows, shard.moved_to)).collect();
    assert_eq!(shards, [(0, Some("postgres://127.0.0.1:1/db".to_owned())), (1, None)]);
}

#[test]
fn set_that_was_being_created_is_accepted() {
    let data = tempdir().unwrap();
    let _posts = Store::open(data.path(), "posts", 3);
    let dir = Mirror::start(data.path()).1.dir;
    write(dir.path(), "posts-1.db", "");
    fs::remove_file(dir.path().join("posts-2.db")).unwrap();
    assert_eq!(run(&dir, 1).unwrap().shards.len(), 1);
    Store::open(dir.path(), "posts", 3).put(2, &[(1, 1)]);
}
