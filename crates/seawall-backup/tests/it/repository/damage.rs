use std::fs;
use std::path::PathBuf;

use super::support::Site;

/// Asserts that verification reports `expected`, and that a restore is refused for the same reason.
fn assert_detected(site: &Site, expected: &str) {
    let (problems, error) = (site.problems().join("\n"), site.restore(None).unwrap_err());
    assert!(problems.contains(expected) && error.contains(expected), "{expected}:\n{problems}\n{error}");
}

fn segments(site: &Site) -> Vec<PathBuf> {
    site.objects("archive/").into_iter().filter(|path| path.extension().unwrap() != "json").collect()
}

#[test]
fn any_flipped_bit_or_truncation_is_detected() {
    for encrypts in [false, true] {
        let mut site = Site::new();
        if encrypts {
            site.config.identity_file = site.key("key");
        }
        site.archive_all(["first", "second"]);
        for object in [site.objects("snapshots/"), site.objects("archive/")].concat() {
            let intact = fs::read(&object).unwrap();
            let flip =
                |at: usize| [&intact[..at], &[intact[at] ^ (1 << (at % 8))], &intact[at + 1..]].concat();
            // Key agreement is slow in a debug build.
            let step = if encrypts { 23 } else { 1 };
            let truncated = [0, 20, intact.len() - 40, intact.len() - 1].map(|len| intact[..len].to_vec());
            for (case, damaged) in (0..intact.len()).step_by(step).map(flip).chain(truncated).enumerate() {
                fs::write(&object, damaged).unwrap();
                assert!(site.restore(None).is_err(), "{} case {case}", object.display());
                if case % 16 == 0 {
                    assert_ne!(site.problems(), [""; 0], "{} case {case}", object.display());
                }
            }
            fs::write(&object, intact).unwrap();
        }
        assert_eq!((site.restore(None).unwrap(), site.problems()), (b"second".to_vec(), Vec::new()));
    }
}

#[test]
fn missing_object_is_detected_and_earlier_moments_remain() {
    let site = Site::new();
    site.archive_all(["first", "second", "third", "fourth"]);
    let away = site.dir.path().join("away");
    for (segment, state_before) in segments(&site).iter().zip(["first", "second", "third"]) {
        fs::rename(segment, &away).unwrap();
        assert_detected(&site, "is missing");
        let error = site.restore(None).unwrap_err();
        let advised =
            seawall_backup::time::parse(error.rsplit(' ').next().unwrap(), site.clock.wall()).unwrap();
        assert_eq!(site.restore(Some(advised)).unwrap(), state_before.as_bytes());
        fs::rename(&away, segment).unwrap();
    }
    // An older series must not stand in silently for the newest.
    let older = site.objects("snapshots/");
    site.archive_all(["fourth", "fifth"]);
    for object in site.objects("snapshots/").iter().filter(|object| !older.contains(object)) {
        fs::rename(object, &away).unwrap();
        assert!(site.problems().concat().contains("missing") && site.restore(None).is_err());
        fs::rename(&away, object).unwrap();
    }
    assert_eq!(site.restore(None).unwrap(), b"fifth");
}

#[test]
fn swapped_segments_are_detected() {
    let site = Site::new();
    site.archive_all(["first", "second", "third"]);
    let segments = segments(&site);
    fs::copy(&segments[0], &segments[1]).unwrap();
    assert_detected(&site, "other checkpoints than its name says");
}

#[test]
fn wrong_or_absent_key_is_named() {
    let mut site = Site::new();
    site.config.identity_file = site.key("right");
    site.archive_all(["first", "second"]);
    site.config.identity_file = site.key("wrong");
    assert_detected(&site, "was not encrypted to any key");
    site.config.identity_file = PathBuf::new();
    assert_detected(&site, "set backup.identity_file");
    site.repository().prune(false).unwrap();
}

#[test]
fn backup_from_a_newer_build_is_refused_and_never_pruned() {
    let site = Site::new();
    site.back_up().unwrap();
    site.write("second");
    let newest = site.objects(&format!("{}.json", site.back_up().unwrap().id)).remove(0);
    let text = fs::read_to_string(&newest).unwrap();
    fs::write(&newest, text.replace("\"format\":2", "\"format\":3")).unwrap();
    assert_detected(&site, "use a newer seawall");
    assert!(site.repository().prune(false).unwrap_err().to_string().contains("nothing was pruned"));
}
