//! Only types with stored data constrain a schema change.

use seawall_graph::Config;
use seawall_graph::call::{Home, Refusal, Write};
use seawall_graph::schema::Schema;
use seawall_graph::ticket::Ticket;
use seawall_policy::deadline::Deadline;
use serde_json::json;
use tempfile::tempdir;

use crate::making::{Leads, PATIENCE, Process, USER, config, eventually, files, host, user};

const BOOKS: &str = "[object.book]\nnumber = 1\nfields.title = { number = 1, type = \"text\" }\n";

#[tokio::test]
async fn a_type_is_protected_while_it_has_data() {
    let data = tempdir().unwrap();
    let p = Process::start(config(2), data.path()).await;
    let apply = async |schema: &str| p.ask("PUT", "/v1/schema", schema).await;
    assert_eq!(apply("").await.0, 400, "an empty file");

    assert_eq!(p.redis("ASSOC.ADD 1 follows 2").await, ":1");
    assert_eq!(p.ask("GET", "/v1/schema/usage", "").await.1, json!({"objects": [], "associations": [1, 2]}));
    let (status, refusal) = apply(BOOKS).await;
    let problems: Vec<&str> = refusal["error"]["message"].as_str().unwrap().lines().collect();
    assert!(status == 400 && problems.len() == 2 && problems[0].contains("follows"), "{problems:?}");
    assert_eq!(p.redis("ASSOC.DELETE 1 follows 2").await, ":1");
    assert_eq!(apply(BOOKS).await.0, 204);

    // A mistake in one's own schema can be corrected until the first object exists.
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
async fn a_schema_file_replaces_the_unused_built_in_schema_at_a_later_start() {
    let data = tempdir().unwrap();
    Leads::new(1, data.path()).await.stop().await;
    let file = data.path().join("books.toml");
    std::fs::write(&file, BOOKS).unwrap();
    Leads::with(&Config { schema: file, ..config(1) }, data.path()).await.stop().await;
    let leader = Leads::new(1, data.path()).await;
    assert_eq!(*leader.upstream.schema(), Schema::parse(BOOKS).unwrap());
    leader.stop().await;
}

#[tokio::test]
async fn a_standby_that_takes_over_keeps_the_applied_schema() {
    let data = tempdir().unwrap();
    let (first, standby) = (Leads::new(1, data.path()).await, Leads::new(1, data.path()).await);
    let books = Schema::parse(BOOKS).unwrap();
    first.upstream.schema_put(books.clone(), first.deadline()).await.unwrap();
    first.stop().await;
    eventually("the standby leads", async || standby.upstream.check().is_ok()).await;
    assert_eq!(*standby.upstream.schema(), books);
    standby.stop().await;
}

#[tokio::test]
async fn a_write_encoded_before_its_type_was_redefined_is_refused() {
    let (data, host) = (tempdir().unwrap(), host());
    let service = seawall_graph::open(&config(1), &host, files(data.path(), &host)).await.unwrap();
    let deadline = Deadline::after(host.clock.now(), PATIENCE);
    let before = service.schema();
    let write = Write::ObjectAdd { otype: USER, data: user(&[("name", "Ada")]), home: Home::Anywhere };
    service.schema_put(Schema::parse(BOOKS).unwrap(), deadline).await.unwrap();
    let refused = service.write_encoded(&before, write, None, &mut Ticket::default(), deadline).await;
    assert!(matches!(&refused, Err(Refusal::Invalid(why)) if why.contains("schema changed")), "{refused:?}");
    assert!(service.upstream().types_in_use(deadline).await.unwrap().objects.is_empty());
}
