//! Tests of schema changes: only types with stored data constrain them.

use seawall_graph::Config;
use seawall_graph::call::Placement;
use seawall_graph::schema::Schema;
use seawall_graph::ticket::Ticket;
use seawall_policy::deadline::Deadline;
use serde_json::json;
use tempfile::tempdir;

use crate::support::{
    Process, TIMEOUT, TestLeader, assert_invalid, config, eventually, files, host, new_user,
};

const BOOKS: &str = "[object.book]\nnumber = 1\nfields.title = { number = 1, type = \"text\" }\n";

#[tokio::test]
async fn type_is_protected_while_it_has_data() {
    let dir = tempdir().unwrap();
    let p = Process::start(config(2), dir.path()).await;
    let apply = async |schema: &str| p.request("PUT", "/v1/schema", schema).await;
    assert_eq!(apply("").await.0, 400, "an empty file");

    assert_eq!(p.redis("ASSOC.ADD 1 follows 2").await, ":1");
    assert_eq!(
        p.request("GET", "/v1/schema/usage", "").await.1,
        json!({"objects": [], "associations": [1, 2]})
    );
    let (status, body) = apply(BOOKS).await;
    let problems: Vec<&str> = body["error"]["message"].as_str().unwrap().lines().collect();
    assert!(status == 400 && problems.len() == 2 && problems[0].contains("follows"), "{problems:?}");
    assert_eq!(p.redis("ASSOC.DELETE 1 follows 2").await, ":1");
    assert_eq!(apply(BOOKS).await.0, 204);

    // A mistake in the schema can be corrected until the first object exists.
    let corrected = BOOKS.replace("title", "name");
    assert_eq!(apply(&corrected).await.0, 204);
    assert_eq!(p.redis("OBJ.ADD book ID 5 FIELDS name Emma").await, ":5");
    assert_eq!(apply(BOOKS).await.0, 400);

    // Retired rows are still stored, so their number stays taken.
    assert_eq!(apply("[object.film]\nnumber = 2\n[retired]\nobjects = [1]\n").await.0, 204);
    assert_eq!(apply(BOOKS).await.0, 400);
    p.stop().await;
}

#[tokio::test]
async fn schema_file_replaces_unused_built_in_schema() {
    let dir = tempdir().unwrap();
    TestLeader::new(1, dir.path()).await.stop().await;
    let file = dir.path().join("books.toml");
    std::fs::write(&file, BOOKS).unwrap();
    TestLeader::with(&Config { schema: file, ..config(1) }, dir.path()).await.stop().await;
    let leader = TestLeader::new(1, dir.path()).await;
    assert_eq!(*leader.upstream.schema(), Schema::parse(BOOKS).unwrap());
    leader.stop().await;
}

#[tokio::test]
async fn successor_keeps_the_applied_schema() {
    let dir = tempdir().unwrap();
    let (first, second) = (TestLeader::new(1, dir.path()).await, TestLeader::new(1, dir.path()).await);
    let books = Schema::parse(BOOKS).unwrap();
    first.upstream.put_schema(books.clone(), first.deadline()).await.unwrap();
    first.stop().await;
    eventually("it leads all ranges", async || second.upstream.ownership().view().terms().count() == 256)
        .await;
    assert_eq!(*second.upstream.schema(), books);
    second.stop().await;
}

#[tokio::test]
async fn write_encoded_for_a_replaced_schema_is_rejected() {
    let (dir, host) = (tempdir().unwrap(), host());
    let service = seawall_graph::open(&config(1), &host, files(dir.path(), &host)).await.unwrap();
    let deadline = Deadline::after(host.clock.now(), TIMEOUT);
    let before = service.schema();
    let write = new_user("Ada", Placement::Anywhere);
    service.put_schema(Schema::parse(BOOKS).unwrap(), deadline).await.unwrap();
    let result = service.write_encoded(&before, write, None, &mut Ticket::default(), deadline).await;
    assert_invalid(result, "schema changed");
    assert!(service.upstream().types_in_use(deadline).await.unwrap().objects.is_empty());
}
