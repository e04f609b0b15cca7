//! A process in another region than the primary, where each login adds most of a second to its clients' pause.

use std::collections::BTreeMap;

use seawall_store::{Files, Options, Server};
use seawall_testkit::needs;
use seawall_testkit::wait::eventually_blocking;

use super::site::{SPLIT, Site};
use crate::moving::keep_going;
use crate::postgres::fast_server;
use crate::support::{Client, options};

#[test]
fn remote_process_reopens_without_a_login_after_a_split_and_a_rollback() {
    needs!(POSTGRES);
    let primary = fast_server();
    let site = Site::new(&[&primary.url()], 1);
    let admin = Client::new(&primary.url());

    let hosts = BTreeMap::from([("east".to_owned(), vec![primary.address().to_string()])]);
    let server =
        Server::parse(&primary.url(), None).unwrap().with_regions("west", &hosts, Some("east")).unwrap();
    let options = Options { clock: site.clock.clone(), ..options(site.data.path(), 7) };
    let west = Files::on_servers(options, vec![server], site.registry.maps());
    let mut set = site.open_in(&west).unwrap();
    assert!(!set.get(0).is_home());

    let mut reopen = || {
        let _watched = set.get(0).changed();
        eventually_blocking("the set is outdated", || set.outdated().is_some());
        admin.run("ALTER ROLE CURRENT_USER NOLOGIN").unwrap();
        set = site.open_in(&west).unwrap();
        // The supervisor opens the set first, and then the system does.
        site.open_in(&west).unwrap();
        admin.run("ALTER ROLE CURRENT_USER LOGIN").unwrap();
        set.len()
    };
    let job = site.job(SPLIT);
    job.run(keep_going).unwrap();
    assert_eq!(reopen(), 2);
    job.roll_back(keep_going).unwrap();
    assert_eq!(reopen(), 1);
}
