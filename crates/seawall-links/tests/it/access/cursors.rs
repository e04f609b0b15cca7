//! A list that runs out of time among links that the caller cannot read.

use seawall_links::caller::Caller;
use seawall_links::link::{LinkId, Settings, StoredLink};
use seawall_links::service::Filter;
use seawall_policy::Wall;
use seawall_policy::deadline::Deadline;
use seawall_testkit::wait::HANG;
use tempfile::tempdir;

use crate::keys::{Client, LINKS, REMOTE, assert_refused};
use crate::support::{config, open_service, start, start_fresh};

#[tokio::test]
async fn cursor_at_a_hidden_link_shows_nothing_and_works_on_another_process() {
    let data = tempdir().unwrap();
    let service = open_service(&config(), data.path()).await;
    let link = |n: i64| StoredLink {
        settings: Settings { disabled: n % 100 != 0, ..Settings::default() },
        ..StoredLink::new(
            LinkId::parse(&format!("a-code-{n}")).unwrap(),
            "https://example.org/".to_owned(),
            Wall(n),
        )
    };
    for links in (0..5500).map(link).collect::<Vec<_>>().chunks(100) {
        let links: Vec<_> = links.iter().collect();
        service.storage.insert_absent(0, &links, Deadline::after(service.clock.now(), HANG)).await.unwrap();
    }

    let stranger = Caller { is_anonymous: true, ..Caller::default() };
    let past = Deadline { at: service.clock.now() };
    let listed = service.list(None, 100, &stranger, past).await.unwrap();
    let found = service.search(&Filter::default(), None, 100, &stranger, past).await.unwrap();
    assert_eq!(listed.next.as_ref().map(String::len), found.next.as_ref().map(String::len));

    let other = start(data.path()).await;
    let (_elsewhere, unrelated) = start_fresh(config()).await;
    for (page, order) in [(listed, ""), (found, "&sort=newest")] {
        let next = page.next.unwrap();
        assert!(!next.contains("a-code"), "{next}");

        let path = format!("{LINKS}?after={next}{order}");
        let rest = Client::new(other.addr, REMOTE).get(&path).await.json();
        assert_eq!(page.links.len() + rest["links"].as_array().unwrap().len(), 55);
        assert_refused(&Client::new(unrelated.addr, REMOTE).get(&path).await, 400, "bad_query");
    }
    other.stop().await;
    unrelated.stop().await;
}
