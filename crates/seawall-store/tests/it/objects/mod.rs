//! Object storage in a directory, on SeaweedFS, and on a mock of other S3 services.

mod clock;
mod mock;

use std::sync::Arc;

use futures_util::future::join_all;
use http::StatusCode;
use seawall_policy::Wall;
use seawall_store::objects::{Location, Objects, PutOutcome, S3Settings, Version};
use seawall_testkit::needs;
use seawall_testkit::servers::seaweedfs::{BUCKET, SeaweedFs};
use tokio::sync::Barrier;

use self::mock::{Conditions, MockS3, State};

const KEY: &str = "dir/claim.json";
const PART_BYTES: usize = 8 << 20;

fn open(location: &Location, settings: &S3Settings) -> Objects {
    let host = seawall_testkit::host("test");
    location.open(settings, host.clock, host.tasks).unwrap()
}

/// `None` for a conflict.
async fn swap(objects: &Objects, contents: &str, expected: Option<&Version>) -> Option<Version> {
    match objects.put_if(KEY, contents.to_owned().into(), expected).await.unwrap() {
        PutOutcome::Written(version) => Some(version),
        PutOutcome::Conflict => None,
    }
}

async fn assert_outdated_versions_conflict(objects: &Objects) {
    let first = swap(objects, "first", None).await.unwrap();
    assert_eq!(swap(objects, "created again", None).await, None);

    let second = swap(objects, "second", Some(&first)).await.unwrap();
    assert_eq!(swap(objects, "outdated", Some(&first)).await, None);
    assert_eq!(objects.get_versioned(KEY).await.unwrap().unwrap().contents, "second");

    objects.delete(&[KEY.to_owned()]).await.unwrap();
    assert_eq!(swap(objects, "deleted", Some(&second)).await, None);
    assert!(objects.get_versioned(KEY).await.unwrap().is_none());
}

async fn assert_one_writer_wins_each_race(objects: &Objects) {
    let mut current = None;
    for round in 0..3 {
        let write = async |writer| swap(objects, &format!("{round} {writer}"), current.as_ref()).await;
        let winners: Vec<Version> = join_all((0..4).map(&write)).await.into_iter().flatten().collect();

        current = objects.get_versioned(KEY).await.unwrap().map(|found| found.version);
        assert_eq!(winners, [current.clone().unwrap()]);
    }

    let keys: Vec<String> = objects.list("").await.unwrap().into_iter().map(|object| object.key).collect();
    assert_eq!(keys, [KEY]);
}

#[tokio::test]
async fn conditional_writes_in_a_directory() {
    let dir = tempfile::tempdir().unwrap();
    let objects = open(&Location::Directory(dir.path().to_owned()), &S3Settings::default());
    assert_outdated_versions_conflict(&objects).await;
    assert_one_writer_wins_each_race(&objects).await;

    objects.delete_abandoned_uploads("", Wall(1 << 50));
    assert!(dir.path().join(format!("{KEY}#0")).exists(), "the lock is no abandoned upload");
}

#[tokio::test]
async fn conditional_writes_on_seaweedfs() {
    needs!(SEAWEEDFS);
    let s3 = SeaweedFs::start().await;
    let settings = S3Settings {
        endpoint: Some(format!("http://{}", s3.address())),
        credentials_file: Some(s3.credentials_file().to_owned()),
        ..S3Settings::default()
    };
    let objects = open(&Location::parse(&format!("s3://{BUCKET}/a b")).unwrap(), &settings);
    assert_outdated_versions_conflict(&objects).await;
    assert_one_writer_wins_each_race(&objects).await;
}

#[tokio::test]
async fn outdated_versions_conflict_whatever_the_service_does_with_conditions() {
    let check = |conditions| async move {
        let s3 = MockS3::start(State { conditions, ..State::default() }).await;
        assert_outdated_versions_conflict(&s3.open()).await;
        assert!(s3.state().objects.is_empty(), "{conditions:?}");
    };
    let services = [
        Conditions::Applied,
        Conditions::Ignored,
        Conditions::Rejected(StatusCode::NOT_IMPLEMENTED),
        Conditions::Rejected(StatusCode::BAD_REQUEST),
        Conditions::NeverMatch,
    ];
    join_all(services.map(check)).await;
}

#[tokio::test]
async fn overwritten_writer_loses_where_conditions_are_ignored() {
    let s3 = MockS3::start(State { conditions: Conditions::Ignored, ..State::default() }).await;
    let objects = s3.open();
    let first = swap(&objects, "first", None).await.unwrap();

    s3.state().overwrite = Some("theirs".into());
    assert_eq!(swap(&objects, "ours", Some(&first)).await, None);
}

#[tokio::test]
async fn conditional_write_survives_a_lost_response_and_takes_one_request() {
    let s3 = MockS3::start(State { loses_response: true, ..State::default() }).await;
    let objects = s3.open();
    let first = swap(&objects, "first", None).await.unwrap();

    s3.take_methods();
    swap(&objects, "second", Some(&first)).await.unwrap();
    assert_eq!(s3.take_methods(), ["PUT"]);
}

#[tokio::test]
async fn listing_that_gets_a_404_fails_and_is_no_absence() {
    let s3 = MockS3::start(State::default()).await;
    let objects = s3.open();
    assert!(!objects.list("pool").await.unwrap_err().is_not_found());
    assert!(!objects.directories().await.unwrap_err().is_not_found());
}

#[tokio::test]
async fn objects_are_deleted_one_by_one_only_without_delete_objects() {
    for status in [None, Some(400), Some(404), Some(405), Some(501)] {
        let bulk_delete_error = status.map(|status| StatusCode::from_u16(status).unwrap());
        let s3 = MockS3::start(State { bulk_delete_error, ..State::default() }).await;
        let objects = s3.open();
        for key in ["a", "b", "c", "kept"] {
            objects.put(key, "x".into()).await.unwrap();
        }

        objects.delete(&["a", "b"].map(String::from)).await.unwrap();
        s3.take_methods();
        objects.delete(&["c", "missing"].map(String::from)).await.unwrap();

        let expected = if status.is_some() { "DELETE DELETE" } else { "POST" };
        assert_eq!(s3.take_methods().join(" "), expected);
        assert!(s3.state().objects.keys().eq(["kept"]), "{status:?}");
    }
}

#[tokio::test]
async fn parts_have_checksums_and_are_sent_together() {
    let s3 =
        MockS3::start(State { parts_together: Some(Arc::new(Barrier::new(2))), ..State::default() }).await;
    let contents = [vec![1; PART_BYTES], vec![2; 10]].concat();

    let mut upload = s3.open().upload("large", 0, None);
    upload.write(&contents).await.unwrap();
    upload.finish().await.unwrap();

    assert!(s3.state().objects["large"] == contents);
    assert_eq!(s3.take_methods(), ["POST", "PUT", "PUT", "POST"]);
}

#[tokio::test]
async fn failed_part_fails_the_upload() {
    let s3 = MockS3::start(State { refuses_first_part: true, ..State::default() }).await;
    let mut upload = s3.open().upload("large", 0, None);
    upload.write(&vec![1; PART_BYTES + 1]).await.unwrap();

    assert!(upload.finish().await.unwrap_err().to_string().contains("403"));
    assert!(s3.state().objects.is_empty());
}

#[tokio::test]
async fn bucket_can_be_in_the_host_name_and_the_session_token_is_sent() {
    let mut s3 = MockS3::start(State::default()).await;
    // With this bucket, the host is the mock's address again.
    s3.settings.endpoint = s3.settings.endpoint.take().map(|url| url.replace("//127.", "//{bucket}."));
    let objects = open(&Location::parse("s3://127/prefix").unwrap(), &s3.settings);
    objects.put("a", "x".into()).await.unwrap();

    let request = s3.state().requests.remove(0);
    assert_eq!(request.uri, "/prefix/a");
    assert_eq!(request.headers["x-amz-security-token"], "session-token");
}
