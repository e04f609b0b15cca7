//! Searches and counts equal a model, whichever links the indexer has got to.

use std::cmp::Reverse;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use seawall_links::caller::Caller;
use seawall_links::link::{LinkId, LinkState, StoredLink};
use seawall_links::service::{Filter, Service};
use seawall_links::storage::{Cursor, SCHEMA, SET};
use seawall_net::host::Host;
use seawall_policy::deadline::Deadline;
use seawall_policy::{Rng, Wall};
use seawall_store::moving::{Plan, Reshard};
use seawall_store::{Batch, Op, Server, Sql};
use seawall_testkit::needs;
use seawall_testkit::servers::postgres::Cluster;
use seawall_testkit::wait::HANG;
use tempfile::tempdir;

use crate::site::store;
use crate::support::{config, host, seed};

const RARE_URL: &str = "https://example.org/haystack/needles";
const DOMAIN: &str = "go.example";

/// As releases 0.2.0 and 0.1.0 write them.
const OLD_EDIT: Sql = Sql {
    name: "edit",
    text: r#"UPDATE links SET title = 'Needle', tags = '["Sale"]', version = version + 1 WHERE code = $1"#,
};
const OLD_DELETE: Sql = Sql { name: "delete", text: "UPDATE links SET deleted_at = 1 WHERE code = $1" };

struct Fixture {
    host: Host,
    service: Arc<Service>,
    rng: Rng,
    /// Without the deleted ones.
    links: Vec<StoredLink>,
}

impl Fixture {
    fn deadline(&self) -> Deadline {
        Deadline::after(self.service.clock.now(), HANG)
    }

    /// Each property is so rare that a search for it turns to the segments.
    fn randomize(&mut self, link: &mut StoredLink) {
        let mut is_chosen = || self.rng.below(25) == 0;
        link.url = if is_chosen() { RARE_URL } else { "https://example.org/haystack" }.to_owned();
        link.tags = Vec::from_iter(is_chosen().then(|| "Sale".to_owned()));
        link.owner = (!is_chosen()).then(|| "key".to_owned());
        link.settings.disabled = is_chosen();
        link.settings.expires_at_ms = is_chosen().then_some(1);
    }

    /// Times are out of order and tie, as after an import. Some codes are on two domains.
    async fn create(&mut self, numbers: Range<i64>) {
        let mut new = Vec::new();
        for number in numbers {
            let id = LinkId::parse(&format!("c{number}")).unwrap();
            let mut link = StoredLink::new(id, String::new(), Wall(number * 7 % 40));
            self.randomize(&mut link);
            new.push(link.clone());

            if link.url == RARE_URL {
                link.id.domain = Some(DOMAIN.to_owned());
                new.push(link);
            }
        }

        let new_refs = Vec::from_iter(&new);
        for some in new_refs.chunks(100) {
            self.service.storage.insert_absent(0, some, self.deadline()).await.unwrap();
        }
        self.links.extend(new);
    }

    async fn change(&mut self) {
        for step in 0..12 {
            let tagged = self.links.iter().position(|link| step < 6 && !link.tags.is_empty());
            let mut link = self.links.remove(tagged.unwrap_or(step));
            link.version += 1;

            match step % 3 {
                0 => {
                    self.randomize(&mut link);
                    self.service.storage.update(&link, false, Vec::new(), self.deadline()).await.unwrap();
                    self.links.push(link);
                }
                1 => {
                    self.write(&OLD_EDIT, &link.id).await;
                    let tags = vec!["Sale".to_owned()];
                    self.links.push(StoredLink { title: Some("Needle".to_owned()), tags, ..link });
                }
                _ => self.write(&OLD_DELETE, &link.id).await,
            }
        }
    }

    async fn write(&self, sql: &'static Sql, id: &LinkId) {
        let hk = self.service.storage.hk(&id.code);
        let batch = Batch::new(hk, vec![Op::one(sql, vec![id.to_string().into()])]);
        self.service.storage.shards().of(hk).commit(batch, self.deadline().at).await.unwrap();
    }

    /// Two indexers compete. Returns the number of links that they took.
    async fn index(&self) -> usize {
        let mut indexed = 0;
        for shard in 0..self.service.storage.shards().len() {
            let index = || self.service.storage.index_pending(shard, 1, &self.host.tasks);
            let results = tokio::join!(index(), index());
            indexed += results.0.unwrap() + results.1.unwrap();
        }
        indexed
    }

    async fn assert_finds(&self, filter: Filter, caller: &Caller, matches: fn(&StoredLink) -> bool) {
        let mut expected = Vec::from_iter(self.links.iter().filter(|link| matches(link)));
        let storage = &self.service.storage;
        expected
            .sort_by_key(|link| Reverse((link.created_at, storage.hk(&link.id.code), link.id.to_string())));

        let mut found = Vec::new();
        let mut after = None;
        loop {
            let page = self.service.search(&filter, after, 4, caller, self.deadline()).await.unwrap();
            found.extend(page.links.iter().map(|link| link.id.to_string()));
            let Some(next) = page.next else { break };
            after = Some(self.service.cursors.parse(&next, Cursor::parse).unwrap());
        }
        assert_eq!(found, Vec::from_iter(expected.iter().map(|link| link.id.to_string())), "{filter:?}");
    }

    async fn check(&self) {
        let operator = Caller::default();
        let local = Caller { own_links_only: true, ..Caller::default() };
        let key = Caller { key_id: Some("key".to_owned()), ..local.clone() };
        let all = Filter::default;

        let text = Filter { text: "EEDL hay".to_owned(), ..all() };
        self.assert_finds(text, &operator, |link| link.url == RARE_URL || link.title.is_some()).await;
        let url = Filter { url: RARE_URL.to_owned(), ..all() };
        self.assert_finds(url, &operator, |link| link.url == RARE_URL).await;
        let domain = Filter { domain: Some(DOMAIN.to_owned()), ..all() };
        self.assert_finds(domain, &operator, |link| link.id.domain.is_some()).await;
        let tag = Filter { tag: Some("SALE".to_owned()), ..all() };
        self.assert_finds(tag, &key, |link| !link.tags.is_empty() && link.owner.is_some()).await;
        let state = Filter { state: Some(LinkState::Expired), ..all() };
        self.assert_finds(state, &operator, |link| link.state(Wall(2)) == LinkState::Expired).await;
        self.assert_finds(all(), &local, |link| link.owner.is_none()).await;

        for (owner, tag, domain) in [(None, None, ""), (None, None, DOMAIN), (Some("key"), Some("sale"), "")]
        {
            let expected = self.links.iter().filter(|link| {
                (owner.is_none() || link.owner.is_some())
                    && (tag.is_none() || !link.tags.is_empty())
                    && link.id.domain.as_deref().unwrap_or_default() == domain
            });
            let counts = self.service.storage.count_by_domain(owner, tag).await.unwrap().unwrap();
            assert_eq!(counts.get(domain).copied().unwrap_or(0), expected.count() as i64, "{tag:?} {domain}");
        }
    }
}

async fn results_equal_the_model(database: Option<&Cluster>) {
    let data = tempdir().unwrap();
    let open = async || {
        let host = host();
        let mut config = config();
        config.analytics.enabled = false;
        let service = seawall_links::open(&config, &host, store(data.path(), database, &host, 1)).await;
        (host, service.unwrap())
    };
    let (host, service) = open().await;
    let mut fixture = Fixture { host, service, rng: Rng::new(seed()), links: Vec::new() };

    fixture.create(0..200).await;
    assert_eq!(fixture.index().await, fixture.links.len());
    fixture.create(200..400).await;
    fixture.index().await;
    fixture.create(400..450).await;
    fixture.change().await;
    fixture.check().await;

    let clock = fixture.host.clock.clone();
    let reshard = |seed| Reshard {
        data: data.path().to_owned(),
        databases: Vec::from_iter(database.map(|database| Server::parse(&database.url(), None).unwrap())),
        sets: vec![(SET, SCHEMA)],
        plan: Plan::Split { shard: Some(0), to: None },
        clock: clock.clone(),
        seed,
        failpoints: Default::default(),
    };
    let split = reshard(1);
    fixture.host.tasks.blocking(move || split.run(|_| ControlFlow::Continue(())).unwrap()).await.unwrap();
    (fixture.host, fixture.service) = open().await;
    assert_eq!(fixture.service.storage.shards().len(), 2);

    fixture.change().await;
    fixture.index().await;
    assert_eq!(fixture.index().await, 0);
    fixture.check().await;

    let undo = reshard(2);
    fixture
        .host
        .tasks
        .blocking(move || undo.roll_back(|_| ControlFlow::Continue(())).unwrap())
        .await
        .unwrap();
    (fixture.host, fixture.service) = open().await;
    assert_eq!(fixture.service.storage.shards().len(), 1);
    fixture.check().await;
}

#[tokio::test]
async fn results_equal_the_model_on_sqlite() {
    results_equal_the_model(None).await;
}

#[tokio::test]
async fn results_equal_the_model_on_postgres() {
    needs!(POSTGRES);
    results_equal_the_model(Some(&Cluster::start_new(&[]).await.unwrap())).await;
}

#[tokio::test]
async fn segment_may_take_longer_to_commit_than_a_link() {
    needs!(POSTGRES);
    const DELAY_FIRST_ROW: &[u8] = b"
        CREATE FUNCTION delay() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            PERFORM pg_sleep(2.5) WHERE NOT EXISTS (SELECT FROM links_0.links_segments);
            RETURN NEW;
        END $$;
        CREATE TRIGGER delay BEFORE INSERT ON links_0.links_segments FOR EACH ROW EXECUTE FUNCTION delay();";
    let database = Cluster::start_new(&[]).await.unwrap();
    let data = tempdir().unwrap();
    let host = host();
    let files = store(data.path(), Some(&database), &host, 1);
    let service = seawall_links::open(&config(), &host, files).await.unwrap();
    let mut fixture = Fixture { host, service, rng: Rng::new(seed()), links: Vec::new() };

    fixture.create(0..1).await;
    database.psql(DELAY_FIRST_ROW).unwrap();
    assert_eq!(fixture.index().await, fixture.links.len());
}
