//! `seawall graph obj`: reads and writes objects.

use std::process::ExitCode;

use clap::Subcommand;
use http::Method;
use seawall_graph::api::http::queries::{FindObject, ObjectPage};
use seawall_graph::api::http::wire::{
    Created, Deleted, GetObjects, NewObject, Object, Objects, UpdateObject, Updated, WireId,
};
use seawall_graph::id::Id;
use seawall_graph::limits::OBJECT_PAGE_MAX;

use super::common::{IdArgs, fetch_schema, fields, format_fields};
use super::{parse_field, parse_id};
use crate::cmd::http::{ApiClient, encode_segment};
use crate::exit::Failure;

#[derive(Subcommand)]
pub(super) enum Verb {
    /// Create an object and print its id
    #[command(
        after_help = "  seawall graph obj add user name=Ada created=1766102400\n  seawall graph obj add post --near 140737488355341 text=\"The gate is closed\""
    )]
    Add {
        /// Object type
        r#type: String,
        /// Fields, as NAME=VALUE
        #[arg(value_parser = parse_field, value_name = "FIELD")]
        fields: Vec<(String, String)>,
        /// Store it on the same shard as this object, so that both are read together
        #[arg(long, value_name = "ID", value_parser = parse_id, conflicts_with = "id")]
        near: Option<Id>,
        /// Use this id, for example one from another installation
        #[arg(long, value_name = "ID", value_parser = parse_id)]
        id: Option<Id>,
        /// Idempotency key; for one day, the same key creates only one object
        #[arg(long, value_name = "KEY")]
        key: Option<String>,
    },
    /// Get objects by id
    Get {
        /// Object ids
        #[arg(required = true, value_parser = parse_id, value_name = "ID")]
        ids: Vec<Id>,
        /// Read from the store, bypassing the caches
        #[arg(long)]
        critical: bool,
        #[command(flatten)]
        format: IdArgs,
    },
    /// Find an object by a unique field
    #[command(after_help = "  seawall graph obj find user email=ada@example.org")]
    Find {
        /// Object type
        r#type: String,
        /// The field, as NAME=VALUE
        #[arg(value_parser = parse_field, value_name = "FIELD")]
        field: (String, String),
        #[command(flatten)]
        format: IdArgs,
    },
    /// List all objects of a type
    List {
        /// Object type
        r#type: String,
        #[command(flatten)]
        format: IdArgs,
    },
    /// Update an object's fields and print its new version
    #[command(
        after_help = "  seawall graph obj update 140737488355341 about=Countess --unset picture --if-version 3"
    )]
    Update {
        /// Object id
        #[arg(value_parser = parse_id)]
        id: Id,
        /// Fields to set, as NAME=VALUE
        #[arg(value_parser = parse_field, value_name = "FIELD")]
        fields: Vec<(String, String)>,
        /// Field to remove
        #[arg(long, value_name = "NAME")]
        unset: Vec<String>,
        /// Update only if the object has this version
        #[arg(long, value_name = "N")]
        if_version: Option<u64>,
        /// Idempotency key; makes retries safe for one day
        #[arg(long, value_name = "KEY")]
        key: Option<String>,
    },
    /// Delete an object; its id is never reused
    Delete {
        /// Object id
        #[arg(value_parser = parse_id)]
        id: Id,
        /// Also delete its associations, in the background
        #[arg(long)]
        cascade: bool,
    },
}

pub(super) async fn run(graph: &ApiClient, verb: Verb) -> Result<ExitCode, Failure> {
    match verb {
        Verb::Add { r#type, fields: field_args, near, id, key } => {
            let schema = fetch_schema(graph).await?;
            // Let the server report an unknown type.
            let fields = match schema.object(&r#type) {
                Some(kind) => fields(&kind.fields, &field_args)?,
                None => Default::default(),
            };
            let request = NewObject { otype: r#type, fields, near: near.map(WireId), id: id.map(WireId) };
            let created: Created =
                graph.call(Method::POST, "/v1/objects", key.as_deref(), Some(&request)).await?;
            graph.print(&created, || created.id.0.to_string())?;
        }
        Verb::Get { ids, critical, format } => return get(graph, &ids, critical, &format).await,
        Verb::Update { id, fields: field_args, unset, if_version, key } => {
            let schema = fetch_schema(graph).await?;
            let object: Object = graph.get(&format!("/v1/objects/{id}")).await?;
            let declared = schema.object(&object.otype).map_or(&[][..], |kind| &kind.fields);
            let request = UpdateObject { set: fields(declared, &field_args)?, unset, if_version };
            let path = format!("/v1/objects/{id}");
            let response: Updated = graph.call(Method::PATCH, &path, key.as_deref(), Some(&request)).await?;
            graph.print(&response, || response.version.to_string())?;
        }
        Verb::Find { r#type, field: (field, value), format } => {
            // Every type that can be unique accepts a string.
            let request = FindObject { otype: r#type, field, value: value.into() };
            let path = format.apply("/v1/objects/find");
            let object: Object = graph.call(Method::POST, &path, None, Some(&request)).await?;
            print_object(graph, &object)?;
        }
        Verb::List { r#type, format } => list(graph, &r#type, &format).await?,
        Verb::Delete { id, cascade } => {
            let query = if cascade { "?cascade=true" } else { "" };
            let path = format!("/v1/objects/{id}{query}");
            let response: Deleted = graph.call(Method::DELETE, &path, None, None::<&()>).await?;
            graph.print(&response, || (if response.deleted { "deleted" } else { "not found" }).to_owned())?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn print_object(graph: &ApiClient, object: &Object) -> Result<(), Failure> {
    let Object { id: WireId(id), otype, version, fields } = object;
    graph.print(object, || format!("{id}  {otype} v{version}  {}", format_fields(fields)))
}

async fn list(graph: &ApiClient, otype: &str, format: &IdArgs) -> Result<(), Failure> {
    let first = format.apply(&format!("/v1/objects?type={}&limit={OBJECT_PAGE_MAX}", encode_segment(otype)));
    let mut next = Some(first.clone());
    while let Some(path) = next {
        let page: ObjectPage = graph.get(&path).await?;
        page.objects.iter().try_for_each(|object| print_object(graph, object))?;
        next = page.next.map(|after| format!("{first}&after={}", encode_segment(&after)));
    }
    Ok(())
}

/// Prints the objects in the order requested. Exits 1 if any is missing.
async fn get(graph: &ApiClient, ids: &[Id], critical: bool, format: &IdArgs) -> Result<ExitCode, Failure> {
    let request = GetObjects { ids: ids.iter().copied().map(WireId).collect() };
    let consistency = if critical { "?consistency=critical" } else { "" };
    let path = format.apply(&format!("/v1/objects/get{consistency}"));
    let response: Objects = graph.call(Method::POST, &path, None, Some(&request)).await?;
    let mut all_found = true;
    for (id, object) in ids.iter().zip(&response.objects) {
        match object {
            Some(object) => print_object(graph, object)?,
            None => {
                all_found = false;
                eprintln!("seawall: object {id} not found");
            }
        }
    }
    Ok(if all_found { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
