//! Runs `seawall load` against a live system.

use crate::harness::{Site, json_of, seawall};

#[test]
fn load_sends_requested_rate_and_counts_every_response() {
    let site = Site::temporary();
    let _up = site.start(&["registry"]);
    let url = format!("http://{}/v1/status/leader", site.registry);
    let output = seawall(&["load", "--rate", "100", "--for", "1s", "--seed", "3", "--json", &url]);
    let report = json_of(&output);
    let (sent, ok) = (report["sent"].as_u64().unwrap(), report["ok"].as_u64().unwrap());
    assert!((50..200).contains(&sent) && ok == sent, "{report}");

    let missing = format!("http://{}/v1/no-such-page", site.registry);
    let output = seawall(&["load", "--rate", "50", "--for", "500ms", &missing]);
    assert!(String::from_utf8_lossy(&output.stdout).contains("status 404"), "{output:?}");
    assert_eq!(seawall(&["load", "ftp://127.0.0.1/"]).status.code(), Some(2));
}
