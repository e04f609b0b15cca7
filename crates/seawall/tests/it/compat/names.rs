//! Each release's configuration keys and presets still work. Its flags are checked in `seawall-cli`.

use std::fs;

use serde_json::Value;

use super::{FIRST_RELEASE, RELEASES, Sample, differences, read_json};
use crate::harness::seawall;

#[test]
fn released_config_keys_keep_their_values() {
    for release in RELEASES {
        let sample = Sample::unpack(release);
        let file = sample.path("all-keys.toml");
        let parts = [sample.path("defaults.toml"), release.record("other-keys.toml")];
        fs::write(&file, parts.map(|part| fs::read(part).unwrap()).concat()).unwrap();
        let settings =
            if release == FIRST_RELEASE { String::new() } else { release.read("other-settings.txt") };
        let mut args = vec!["config", "show", "--json", "--config", file.to_str().unwrap()];
        args.extend(settings.lines().flat_map(|setting| ["--set", setting]));

        let shown = seawall(&args);
        assert!(shown.status.success(), "{shown:?}");
        let shown: Value = serde_json::from_slice(&shown.stdout).unwrap();
        assert_eq!(differences(release.0, &read_json(&release.record("config.json")), &shown), [""; 0]);
    }
}

#[test]
fn released_preset_names_still_resolve() {
    for release in RELEASES {
        let presets = release.read("presets.txt");
        let mut config = String::new();
        for (kind, name) in presets.lines().map(|line| line.split_once('.').unwrap()) {
            let section = if matches!(kind, "ladder" | "degradation") { "" } else { "policy." };
            config += &format!("[{section}{kind}.from-{name}]\npreset = \"{name}\"\n");
        }
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, config).unwrap();
        let checked = seawall(&["config", "check", "--config", file.path().to_str().unwrap()]);
        assert!(checked.status.success() && presets.lines().count() > 30, "{checked:?}");
    }
}
