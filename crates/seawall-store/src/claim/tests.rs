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

    fn remote(&self) -> Claim {
        let claim = self.claim(&self.first);
        Claim { directory: claim.directory.on_another_machine(), ..claim }
    }

    fn restored(&self) -> Claim {
        self.claim(&self.first.branch("").unwrap())
    }
}

#[tokio::test]
async fn restored_generation_waits_until_every_holder_has_released_or_expired() {
    let site = Site::new();
    let [mut one, mut two] = [(); 2].map(|()| site.remote());
    let mut restored = site.restored();
    for _ in 0..4 {
        one.renew(Access::Shared).await.unwrap();
        two.renew(Access::Shared).await.unwrap();
        assert!(matches!(restored.renew(Access::Shared).await, Err(ClaimError::Held { .. })));
        site.clock.advance(RENEW_INTERVAL);
    }

    one.release().await.unwrap();
    assert!(matches!(restored.renew(Access::Shared).await, Err(ClaimError::Held { .. })));
    site.clock.advance(EXPIRY);
    restored.renew(Access::Shared).await.unwrap();
    assert!(!two.update(Value::Null).await.unwrap());
    assert!(matches!(two.renew(Access::Shared).await, Err(ClaimError::Superseded(_))));
}

#[tokio::test]
async fn copy_does_not_replace_an_original_that_is_only_stopped() {
    for (directory, is_restored, minutes) in [
        ("kept", true, None),
        ("kept", false, None),
        ("deleted", true, Some(0)),
        ("deleted", false, Some(0)),
        ("remote", true, Some(10)),
        ("remote", false, None),
    ] {
        let site = Site::new();
        let mut original = if directory == "remote" { site.remote() } else { site.claim(&site.first) };
        let mut copy = if is_restored { site.restored() } else { site.claim(&site.first) };
        original.renew(Access::Directory).await.unwrap();
        original.release().await.unwrap();
        if directory == "deleted" {
            std::fs::remove_dir_all(&original.data).unwrap();
        }
        Probation::begin(&copy.data, &read_directories(&copy.objects).await.unwrap()).unwrap();

        for minute in 0..minutes.unwrap_or(60) {
            assert!(copy.renew(Access::Directory).await.unwrap_err().is_refusal());
            let may_register =
                Probation::of(&copy.data).unwrap().may_register(Duration::from_secs(60 * minute));
            assert_eq!(may_register, directory == "remote" && minute >= 2);
            site.clock.advance(Duration::from_secs(60));
        }
        if minutes.is_none() {
            request_take_over(&copy.data).unwrap();
        }
        copy.renew(Access::Directory).await.unwrap();
        assert_eq!(copy.is_provisional(), minutes == Some(10));
        assert!(Probation::of(&copy.data).is_none());
        assert!(original.renew(Access::Directory).await.unwrap_err().is_refusal());
    }
}

#[tokio::test]
async fn claim_stays_provisional_across_restores_until_the_user_chooses() {
    let site = Site::new();
    let mut original = site.remote();
    original.renew(Access::Directory).await.unwrap();

    let mut first = site.restored();
    first.read().await.unwrap();
    site.clock.advance(EXPIRY);
    first.renew(Access::Directory).await.unwrap();
    first.release().await.unwrap();

    let mut second = site.restored();
    std::fs::remove_dir_all(&first.data).unwrap();
    second.renew(Access::Directory).await.unwrap();
    assert!(second.is_provisional());

    assert!(matches!(original.renew(Access::Directory).await, Err(ClaimError::Superseded(_))));
    request_take_over(&original.data).unwrap();
    original.renew(Access::Directory).await.unwrap();
    assert!(!original.is_provisional());
}

#[tokio::test]
async fn processes_of_one_directory_share_the_claim() {
    let site = Site::new();
    let mut one = site.claim(&site.first);
    let mut two = Claim { me: Holder::new().unwrap(), ..one.clone() };
    one.renew(Access::Directory).await.unwrap();
    two.renew(Access::Directory).await.unwrap();
    assert!(one.update(Value::Null).await.unwrap());
}

#[tokio::test]
async fn superseded_sibling_needs_a_new_request_and_no_request_takes_a_foreign_location() {
    let site = Site::new();
    let [mut earlier, mut later] = [(); 2].map(|()| site.restored());
    for claim in [&mut earlier, &mut later] {
        request_take_over(&claim.data).unwrap();
        claim.renew(Access::Shared).await.unwrap();
    }
    later.release().await.unwrap();
    assert!(matches!(earlier.renew(Access::Shared).await, Err(ClaimError::Superseded(_))));

    request_take_over(&earlier.data).unwrap();
    earlier.renew(Access::Shared).await.unwrap();
    earlier.renew(Access::Shared).await.unwrap();

    let mut foreign = site.claim(&Site::new().first);
    request_take_over(&foreign.data).unwrap();
    assert!(matches!(foreign.renew(Access::Shared).await, Err(ClaimError::Foreign(_))));
}

#[tokio::test]
async fn one_of_two_successors_gets_the_claim_of_a_dead_process() {
    let site = Site::new();
    let mut child = std::process::Command::new("sleep").arg("600").spawn().unwrap();
    let mut original = site.claim(&site.first);
    original.me.process = Process::of(child.id());
    original.renew(Access::Shared).await.unwrap();

    std::fs::remove_dir_all(&original.data).unwrap();
    let [mut one, mut two] = [(); 2].map(|()| site.restored());
    let while_alive = [one.renew(Access::Shared).await, two.renew(Access::Shared).await];
    child.kill().unwrap();
    child.wait().unwrap();
    assert!(matches!(while_alive, [Err(ClaimError::Held { .. }), Err(ClaimError::Held { .. })]));
    assert!(one.acquire(Access::Exclusive, Value::Null).await.unwrap());
    assert!(!two.acquire(Access::Exclusive, Value::Null).await.unwrap());
}
