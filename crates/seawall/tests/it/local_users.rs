//! Without tokens, another user of the machine, such as a proxy's, is not an operator.

use std::os::unix::process::CommandExt;

use seawall_testkit::needs;

use crate::harness::{Site, create_link, stdout_of};

const ROOT: u32 = 0;
const NOBODY: u32 = 65_534;

fn status_for(uid: u32, method: &str, url: &str) -> String {
    let mut curl = needs::command("curl");
    curl.args(["--silent", "--noproxy", "*", "--output", "/dev/null", "--write-out", "%{http_code}", url]);
    stdout_of(&curl.args(["--request", method]).uid(uid).current_dir("/").output().unwrap())
}

/// `HOSTS` means root, who can change the user.
#[test]
fn only_the_servers_user_is_an_operator() {
    needs!(CURL, HOSTS);
    let site = Site::temporary();
    let _up =
        site.start(&["links", "chat", "--set", "links.shed.steps=[{}]", "--set", "chat.shed.steps=[{}]"]);

    for (addr, path, for_others) in [
        (site.chat, "/-/ownership", "403"),
        (site.links, "/api/v1/keys", "403"),
        (site.links, "/admin/keys", "303"),
        (site.links, "/admin", "303"),
        (site.links, "/api/v1/links", "200"),
    ] {
        let url = format!("http://{addr}{path}");
        assert_eq!(status_for(ROOT, "GET", &url), "200", "{path}");
        assert_eq!(status_for(NOBODY, "GET", &url), for_others, "{path}");
    }

    let link = serde_json::json!({ "url": "https://example.org/", "alias": "sale" });
    assert_eq!(create_link(site.links, "localhost", &link).status, 201);
    let url = format!("http://{}/api/v1/links/sale", site.links);
    assert_eq!(status_for(NOBODY, "DELETE", &url), "401");
    assert_eq!(status_for(ROOT, "DELETE", &url), "204");
}
