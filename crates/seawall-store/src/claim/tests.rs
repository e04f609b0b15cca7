use seawall_net::tasks::Tasks;
use seawall_testkit::clock::ManualClock;
use tempfile::TempDir;

use super::*;
use crate::installation::InstallationId;
use crate::objects::S3Settings;

struct Site {
    dir: TempDir,
    clock: Arc<ManualClock>,
    first: Identity,
}

impl Site {
    fn new() -> Site {
        let first = Identity::first(InstallationId::random().unwrap());
        Site { dir: tempfile::tempdir().unwrap(), clock: ManualClock::new(), first }
    }

    fn claim(&self, identity: &Identity) -> Claim {
        let tasks = Tasks::new(tokio::runtime::Handle::current());
        let location = Location::Directory(self.dir.path().to_owned());
        let objects = location.open(&S3Settings::default(), self.clock.clone(), tasks).unwrap();
        let data = self.dir.path().join(seawall_net::random::hex_id().unwrap());
        Claim::new(objects, identity.clone(), &data, self.clock.clone()).unwrap()
    }

    fn restored(&self) -> Claim {
        self.claim(&self.first.branch("").unwrap())
    }
}

#[tokio::test]
async fn restored_generation_waits_until_every_holder_has_released_or_expired() {
    let site = Site::new();
    let [mut one, mut two] = [(); 2].map(|()| site.claim(&site.first));
    let mut restored = site.restored();
    for _ in 0..4 {
        one.renew().await.unwrap();
        two.renew().await.unwrap();
        assert!(matches!(restored.renew().await, Err(ClaimError::Held { .. })));
        site.clock.advance(RENEW_INTERVAL);
    }

    one.release().await.unwrap();
    assert!(matches!(restored.renew().await, Err(ClaimError::Held { .. })));
    site.clock.advance(RENEW_INTERVAL);
    restored.renew().await.unwrap();
    assert!(!two.update(Value::Null).await.unwrap());
    assert!(matches!(two.renew().await, Err(ClaimError::Superseded(_))));
}

#[tokio::test]
async fn copy_that_has_seen_the_holder_gives_it_time_to_restart() {
    for (sightings, minutes) in [(0, 0), (1, 2), (2, 10)] {
        let site = Site::new();
        let mut original = site.claim(&site.first);
        let mut copy = site.restored();
        original.renew().await.unwrap();
        for _ in 0..sightings {
            site.clock.advance(RENEW_INTERVAL);
            assert!(matches!(copy.renew().await, Err(ClaimError::Held { .. })));
        }

        original.release().await.unwrap();
        for _ in 0..minutes {
            assert!(matches!(copy.renew().await, Err(ClaimError::Held { .. })));
            site.clock.advance(Duration::from_secs(60));
        }
        copy.renew().await.unwrap();
    }
}

#[tokio::test]
async fn superseded_sibling_needs_a_new_request_and_no_request_takes_a_foreign_location() {
    let site = Site::new();
    let [mut earlier, mut later] = [(); 2].map(|()| site.restored());
    for claim in [&mut earlier, &mut later] {
        request_take_over(&claim.data).unwrap();
        claim.renew().await.unwrap();
    }
    later.release().await.unwrap();
    assert!(matches!(earlier.renew().await, Err(ClaimError::Superseded(_))));

    request_take_over(&earlier.data).unwrap();
    earlier.renew().await.unwrap();
    earlier.renew().await.unwrap();

    let mut foreign = site.claim(&Site::new().first);
    request_take_over(&foreign.data).unwrap();
    assert!(matches!(foreign.renew().await, Err(ClaimError::Foreign(_))));
}

#[tokio::test]
async fn one_of_two_successors_gets_the_claim_of_a_dead_process() {
    let site = Site::new();
    let mut child = std::process::Command::new("sleep").arg("600").spawn().unwrap();
    let mut original = site.claim(&site.first);
    original.me.process = Process::of(child.id());
    original.renew().await.unwrap();

    let [mut one, mut two] = [(); 2].map(|()| site.restored());
    let while_alive = [one.renew().await, two.renew().await];
    child.kill().unwrap();
    child.wait().unwrap();
    assert!(matches!(while_alive, [Err(ClaimError::Held { .. }), Err(ClaimError::Held { .. })]));
    site.clock.advance(2 * RESTART_GRACE);
    assert!(one.acquire(Access::Exclusive, Value::Null).await.unwrap());
    assert!(!two.acquire(Access::Exclusive, Value::Null).await.unwrap());
}
