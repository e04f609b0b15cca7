//! The route table: each endpoint's handler and its OpenAPI description.

use std::sync::Arc;

use seawall_net::openapi::{Document, Operation};
use seawall_net::routes::Routes;
use utoipa::PartialSchema;

use super::admin::{ChangesParams, PinRequest, Shards, TOML, VersionParams};
use super::assocs::{CountParams, PointParams, RangeParams};
use super::export::ExportParams;
use super::objects::{DeleteParams, ReadParams};
use super::queries::{self, FindObject, Indexes, ListParams, ObjectPage};
use super::transactions::{self, TransactionParams, TransactionRequest, TransactionResponse};
use super::wire::{
    Assocs, Changes, Count, Counts, Created, Deleted, GetCounts, GetObjects, ImportSummary, Line, NewObject,
    Object, Objects, PutAssoc, PutAssocResult, Retype, Retyped, TierVersion, UpdateObject, Updated, WireId,
};
use super::{Api, admin, assocs, export, import, objects};
use crate::schema::TypesInUse;

const NDJSON: &str = "application/x-ndjson";

/// All routes, including `/openapi.json`.
pub(super) fn routes() -> Routes<Arc<Api>> {
    let document = Document::new("Seawall graph", "Objects and associations behind a write-through cache.")
        .path_parameter("id", "The object's id.", WireId::schema())
        .path_parameter("id1", "The source id.", WireId::schema())
        .path_parameter("type", "The association type's name.", String::schema())
        .path_parameter("id2", "The destination id. A read takes several, comma-separated.", String::schema())
        .path_parameter("shard", "The shard number; see /v1/shards.", u32::schema());
    let mut routes = Routes::default();
    add_objects(&mut routes);
    add_assocs(&mut routes);
    add_transactions(&mut routes);
    add_admin(&mut routes);
    routes.with_document(document, "getOpenapi")
}

fn add_objects(routes: &mut Routes<Arc<Api>>) {
    let op = Operation::new("post", "/v1/objects", "addObject", "Create an object");
    routes.add(write(op.body::<NewObject>().returns::<Created>(201, "Created.")), objects::add);

    let op = Operation::new("post", "/v1/objects/get", "getObjects", "Read several objects")
        .query::<ReadParams>()
        .body::<GetObjects>();
    routes.add(read(op.returns::<Objects>(200, "The objects.")), objects::multi_get);

    let op = Operation::new("get", "/v1/objects", "listObjects", "List the objects of a type");
    routes.add(op.query::<ListParams>().returns::<ObjectPage>(200, "A page of objects."), queries::list);

    let op = Operation::new("post", "/v1/objects/find", "findObject", "Find an object by a unique field")
        .query::<ReadParams>()
        .body::<FindObject>();
    routes.add(with_ticket(op.returns::<Object>(200, "The object.")), queries::find);

    let path = "/v1/objects/{id}";
    let op = Operation::new("get", path, "getObject", "Read an object").query::<ReadParams>();
    routes.add(read(op.returns::<Object>(200, "The object.")), objects::get);

    let op = Operation::new("patch", path, "updateObject", "Set or remove fields of an object");
    routes.add(write(op.body::<UpdateObject>().returns::<Updated>(200, "Updated.")), objects::update);

    let op = Operation::new("delete", path, "deleteObject", "Delete an object")
        .description("Its id is never reused. Without `cascade`, its associations remain.")
        .query::<DeleteParams>();
    routes.add(write(op.returns::<Deleted>(200, "The object no longer exists.")), objects::delete);
}

fn add_assocs(routes: &mut Routes<Arc<Api>>) {
    let op = Operation::new("post", "/v1/assocs/counts", "getCounts", "Count several lists of one type")
        .query::<CountParams>()
        .body::<GetCounts>();
    routes.add(read(op.returns::<Counts>(200, "The counts; 0 for an empty list.")), assocs::counts);

    let op =
        Operation::new("get", "/v1/assocs/{id1}/{type}", "getRange", "Read part of a list, newest first");
    routes.add(read(op.query::<RangeParams>().returns::<Assocs>(200, "The associations.")), assocs::range);

    let op = Operation::new("get", "/v1/assocs/{id1}/{type}/count", "getCount", "Count a list");
    routes.add(read(op.query::<CountParams>().returns::<Count>(200, "The count.")), assocs::count);

    let path = "/v1/assocs/{id1}/{type}/{id2}";
    let op = Operation::new("get", path, "getAssocs", "Read associations by destination id")
        .description("Takes up to 1,000 comma-separated ids.");
    routes.add(read(op.query::<PointParams>().returns::<Assocs>(200, "Those that exist.")), assocs::get);

    let op = Operation::new("put", path, "putAssoc", "Add or overwrite an association and its inverse")
        .optional_body::<PutAssoc>()
        .returns::<PutAssocResult>(200, "Overwritten.")
        .returns::<PutAssocResult>(201, "Added.");
    routes.add(write(op), assocs::add);

    let op = Operation::new("delete", path, "deleteAssoc", "Delete an association and its inverse");
    routes.add(write(op.returns::<Deleted>(200, "The association no longer exists.")), assocs::delete);

    let path = "/v1/assocs/{id1}/{type}/{id2}/retype";
    let op = Operation::new("post", path, "retypeAssoc", "Change an association's type")
        .description("Its inverse becomes the new type's inverse. Its time and fields are kept.");
    routes.add(write(op.body::<Retype>().returns::<Retyped>(200, "Changed, if it existed.")), assocs::retype);
}

fn add_transactions(routes: &mut Routes<Arc<Api>>) {
    let op =
        Operation::new("post", "/v1/transactions", "runTransaction", "Run several operations atomically")
            .description("If one fails, nothing is written, and the response is its error.")
            .query::<TransactionParams>()
            .body::<TransactionRequest>();
    routes.add(write(op.returns::<TransactionResponse>(200, "Committed.")), transactions::run);
}

fn add_admin(routes: &mut Routes<Arc<Api>>) {
    let op = Operation::new("get", "/v1/schema", "getSchema", "Read the schema");
    routes.add(op.returns_as(200, "A schema file.", TOML, String::schema()), admin::schema);

    let op = Operation::new("put", "/v1/schema", "putSchema", "Replace the schema")
        .description("Refused if stored data would be lost or misread.");
    routes.add(op.body_as(TOML, String::schema()).returns_empty(204, "Replaced."), admin::put_schema);

    let op = Operation::new("get", "/v1/schema/usage", "getSchemaUsage", "List the types that have data")
        .description(
            "Only these constrain a schema change. Scans the store, and times out on a large graph.",
        );
    routes.add(op.returns::<TypesInUse>(200, "Type numbers, ascending."), admin::schema_usage);

    let op = Operation::new("get", "/v1/schema/indexes", "getIndexes", "List the indexes of unique fields");
    routes.add(op.returns::<Indexes>(200, "Their states."), queries::indexes);

    let version = |op: Operation| op.query::<VersionParams>().returns::<TierVersion>(200, "The version.");
    let path = "/v1/versions/objects/{id}";
    let op = Operation::new("get", path, "getObjectVersion", "Read an object's version in one tier");
    routes.add(version(op), admin::object_version);

    let path = "/v1/versions/lists/{id1}/{type}";
    let op = Operation::new("get", path, "getListVersion", "Read a list's version in one tier");
    routes.add(version(op), admin::list_version);

    let op = Operation::new("get", "/v1/changes", "getChanges", "Read a shard's changes in commit order");
    routes.add(op.query::<ChangesParams>().returns::<Changes>(200, "A page of changes."), admin::changes);

    let op = Operation::new("get", "/v1/shards", "getShards", "Read the status of every shard");
    routes.add(op.returns::<Shards>(200, "The status."), admin::shards);

    let op = Operation::new(
        "put",
        "/v1/shards/{shard}/ladder",
        "pinLadder",
        "Pin a shard's degradation level",
    )
    .description(
        "Applies to all processes that lead ranges, until each exits. `PUT /-/degradation` pins one process.",
    );
    routes.add(op.body::<PinRequest>().returns::<Shards>(200, "The new status."), admin::pin);

    let mut op = Operation::new("get", "/v1/export", "exportGraph", "Export the graph as JSON lines");
    let line = op.register::<Line>();
    let lines = "Lines. The last is `next` or `end`, unless the response was truncated.";
    routes.add(op.query::<ExportParams>().returns_as(200, lines, NDJSON, line.clone()), export::export);

    let op = Operation::new("post", "/v1/import", "importLines", "Import JSON lines").description(
        "Ids are kept, and repeating an import is harmless. Lines that are not done by the deadline are \
         rejected with `again`.",
    );
    routes.add(op.body_as(NDJSON, line).returns::<ImportSummary>(200, "The totals."), import::import);
}

/// Adds the headers of a read. Call it after the responses are added.
fn read(op: Operation) -> Operation {
    with_ticket(op)
        .response_header("Seawall-Stale", "`true` if the shard was unavailable and the cache responded.")
}

/// Adds the headers of a write. Call it after the responses are added.
fn write(op: Operation) -> Operation {
    let ticket = "Covers this write and those of the request's ticket. Send it with later requests.";
    with_ticket(op.idempotent()).response_header("Seawall-Ticket", ticket).replayable()
}

fn with_ticket(op: Operation) -> Operation {
    op.header("Seawall-Ticket", "The ticket of an earlier write. Nothing older is read.", String::schema())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routes_match_the_openapi_document() {
        let routes = routes();
        assert_eq!(routes.mismatches(routes.document()), [] as [&str; 0]);
    }

    /// A new POST or PATCH belongs in the descriptor if it is safe to repeat with a key, and otherwise here.
    #[test]
    fn descriptor_lists_the_repeatable_routes() {
        assert_eq!(seawall_net::systems::GRAPH.unrepeatable_routes(routes().document()), [] as [&str; 0]);
    }
}
