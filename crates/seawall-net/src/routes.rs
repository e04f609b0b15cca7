//! A router that serves its own OpenAPI document, and lists its routes so that a test can compare the two.

use std::collections::BTreeSet;

use axum::Router;
use axum::handler::Handler;
use axum::routing::{MethodFilter, on};
use bytes::Bytes;
use http::header::CONTENT_TYPE;
use serde_json::Value;
use utoipa::openapi::Object;

use crate::openapi::{Document, JSON, Operation};

/// All routes of an API.
pub struct Routes<S> {
    router: Router<S>,
    list: Vec<(&'static str, &'static str)>,
    operations: Vec<Operation>,
    document: String,
}

impl<S: Clone + Send + Sync + 'static> Default for Routes<S> {
    fn default() -> Routes<S> {
        Routes { router: Router::new(), list: Vec::new(), operations: Vec::new(), document: String::new() }
    }
}

impl<S: Clone + Send + Sync + 'static> Routes<S> {
    /// Adds a route. `method` is lowercase, as in OpenAPI.
    ///
    /// # Panics
    /// If `method` is not supported.
    #[must_use]
    pub fn with<H, T>(mut self, method: &'static str, path: &'static str, handler: H) -> Routes<S>
    where
        H: Handler<T, S>,
        T: 'static,
    {
        let filter = match method {
            "get" => MethodFilter::GET,
            "post" => MethodFilter::POST,
            "put" => MethodFilter::PUT,
            "patch" => MethodFilter::PATCH,
            "delete" => MethodFilter::DELETE,
            _ => panic!("unsupported method {method}"),
        };
        self.router = self.router.route(path, on(filter, handler));
        self.list.push((method, path));
        self
    }

    /// Adds a route with its description.
    ///
    /// # Panics
    /// If the operation's method is not supported.
    pub fn add<H: Handler<T, S>, T: 'static>(&mut self, operation: Operation, handler: H) {
        *self = std::mem::take(self).with(operation.method, operation.path, handler);
        self.operations.push(operation);
    }

    /// Completes `document` with the operations added so far, and serves it at `/openapi.json`. `id` is that
    /// route's own `operationId`.
    #[must_use]
    pub fn with_document(mut self, mut document: Document, id: &str) -> Routes<S> {
        let path = "/openapi.json";
        let own = Operation::new("get", path, id, "Read this document").security(&[]);
        self.operations.push(own.returns_as(200, "An OpenAPI 3.1 document.", JSON, Object::new().into()));
        self.operations.drain(..).for_each(|operation| document.add(operation));
        self.document = document.to_json();
        let body = Bytes::from(self.document.clone());
        self.with("get", path, move || std::future::ready(([(CONTENT_TYPE, JSON)], body)))
    }

    /// The document that [`Routes::with_document`] built.
    #[must_use]
    pub fn document(&self) -> &str {
        &self.document
    }

    /// Returns the router.
    pub fn router(self) -> Router<S> {
        self.router
    }

    /// Lists the differences from an OpenAPI document, and its dangling references. For tests.
    #[must_use]
    pub fn mismatches(&self, document: &str) -> Vec<String> {
        let document: Value = match serde_json::from_str(document) {
            Ok(document) => document,
            Err(error) => return vec![format!("the document is not JSON: {error}")],
        };
        let mut mismatches = Vec::new();
        let mut described = BTreeSet::new();
        let mut ids = BTreeSet::new();
        for (path, operations) in document["paths"].as_object().into_iter().flatten() {
            let in_path: BTreeSet<&str> =
                path.split('/').filter_map(|part| part.strip_prefix('{')?.strip_suffix('}')).collect();
            let mut declared: BTreeSet<&str> =
                path_parameters(&document, &operations["parameters"]).collect();
            for (method, operation) in
                operations.as_object().into_iter().flatten().filter(|(key, _)| *key != "parameters")
            {
                described.insert((method.as_str(), path.as_str()));
                declared.extend(path_parameters(&document, &operation["parameters"]));
                if !operation["summary"].is_string() || !operation["responses"].is_object() {
                    mismatches.push(format!("{method} {path}: missing summary or responses"));
                }
                if !operation["operationId"].as_str().is_some_and(|id| ids.insert(id)) {
                    mismatches.push(format!("{method} {path}: missing or duplicate operationId"));
                }
            }
            if in_path != declared {
                mismatches.push(format!("{path}: path parameters do not match the declared {declared:?}"));
            }
        }
        let served: BTreeSet<(&str, &str)> = self.list.iter().copied().collect();
        mismatches.extend(
            served.difference(&described).map(|(method, path)| format!("{method} {path} is not described")),
        );
        mismatches.extend(
            described.difference(&served).map(|(method, path)| format!("{method} {path} is not served")),
        );
        let mut references = Vec::new();
        find_references(&document, &mut references);
        let is_missing = |pointer: &&str| document.pointer(pointer.trim_start_matches('#')).is_none();
        mismatches.extend(
            references.into_iter().filter(is_missing).map(|pointer| format!("dangling reference {pointer}")),
        );
        mismatches
    }
}

fn path_parameters<'d>(document: &'d Value, list: &'d Value) -> impl Iterator<Item = &'d str> {
    list.as_array().into_iter().flatten().filter_map(|parameter| {
        let parameter = match parameter["$ref"].as_str() {
            Some(pointer) => document.pointer(pointer.trim_start_matches('#'))?,
            None => parameter,
        };
        parameter["name"].as_str().filter(|_| parameter["in"] == "path")
    })
}

fn find_references<'d>(value: &'d Value, found: &mut Vec<&'d str>) {
    match value {
        Value::Object(map) => {
            found.extend(map.get("$ref").and_then(Value::as_str));
            map.values().for_each(|value| find_references(value, found));
        }
        Value::Array(all) => all.iter().for_each(|value| find_references(value, found)),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn routes() -> Routes<()> {
        Routes::default().with("get", "/a/{id}", async || "").with("post", "/a", async || "")
    }

    const GOOD: &str = r##"{"paths": {
        "/a/{id}": {"get": {"operationId": "a", "summary": "A.", "responses": {}, "parameters": [{"$ref": "#/components/x"}]}},
        "/a": {"post": {"operationId": "b", "summary": "B.", "responses": {}}}
    }, "components": {"x": {"name": "id", "in": "path"}}}"##;

    #[test]
    fn matching_document_has_no_mismatches() {
        assert_eq!(routes().mismatches(GOOD), [] as [&str; 0]);
    }

    #[test]
    fn every_kind_of_mismatch_is_reported() {
        for (from, to, expected) in [
            ("\"/a\"", "\"/b\"", "post /b is not served"),
            ("\"/a\"", "\"/b\"", "post /a is not described"),
            ("#/components/x", "#/components/y", "dangling reference #/components/y"),
            ("\"name\": \"id\"", "\"name\": \"ident\"", "/a/{id}: path parameters"),
            ("\"b\"", "\"a\"", "duplicate operationId"),
            ("\"summary\": \"B.\", ", "", "missing summary"),
        ] {
            let mismatches = routes().mismatches(&GOOD.replace(from, to));
            assert!(
                mismatches.iter().any(|mismatches| mismatches.contains(expected)),
                "{expected}: {mismatches:?}"
            );
        }
    }
}
