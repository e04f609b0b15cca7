//! Describes API operations for an OpenAPI document. Schemas and query parameters are derived from the types
//! that the handlers use; [`Routes`](crate::routes::Routes) collects the operations and serves the document.
//!
//! This is a builder rather than `#[utoipa::path]`, which expands to a large function for every operation and
//! cannot share response headers.

use std::collections::BTreeMap;

use utoipa::openapi::path::{self, HttpMethod, Parameter, ParameterBuilder, ParameterIn};
use utoipa::openapi::request_body::RequestBodyBuilder;
use utoipa::openapi::security::{HttpAuthScheme, HttpBuilder, SecurityRequirement, SecurityScheme};
use utoipa::openapi::{
    Content, HeaderBuilder, Info, ObjectBuilder, OpenApi, Paths, Ref, RefOr, Required, Response, Schema, Type,
};
use utoipa::{IntoParams, PartialSchema, ToSchema};

use crate::problem::ProblemBody;

/// The media type of JSON.
pub const JSON: &str = "application/json";

/// One method on one path. Every operation has the shared error response as its default.
#[must_use]
pub struct Operation {
    pub(crate) method: &'static str,
    pub(crate) path: &'static str,
    spec: path::Operation,
    schemas: Vec<(String, RefOr<Schema>)>,
}

impl Operation {
    /// Starts a description. `method` is lowercase, as in OpenAPI.
    pub fn new(method: &'static str, path: &'static str, id: &str, summary: &str) -> Operation {
        let spec = path::OperationBuilder::new()
            .operation_id(Some(id))
            .summary(Some(summary))
            .response("default", Ref::from_response_name("Problem"));
        Operation { method, path, spec: spec.build(), schemas: Vec::new() }
    }

    /// Adds details to the summary.
    pub fn description(mut self, text: &str) -> Operation {
        self.spec.description = Some(text.to_owned());
        self
    }

    /// Accepts a bearer token of any of these schemes. An empty name means that no token is needed.
    pub fn security(mut self, schemes: &[&str]) -> Operation {
        let requirement = |name: &&str| match *name {
            "" => SecurityRequirement::default(),
            name => SecurityRequirement::new(name, [""; 0]),
        };
        self.spec.security = Some(schemes.iter().map(requirement).collect());
        self
    }

    /// Adds the fields of `Q` as query parameters.
    pub fn query<Q: IntoParams>(mut self) -> Operation {
        self.spec.parameters.get_or_insert_default().extend(Q::into_params(|| Some(ParameterIn::Query)));
        self
    }

    /// Adds an optional request header.
    pub fn header(mut self, name: &str, description: &str, schema: impl Into<RefOr<Schema>>) -> Operation {
        let header = parameter(name, description, schema.into()).parameter_in(ParameterIn::Header);
        self.spec.parameters.get_or_insert_default().push(header.build());
        self
    }

    /// Adds the `Idempotency-Key` request header.
    pub fn idempotent(self) -> Operation {
        let key = ObjectBuilder::new().schema_type(Type::String).min_length(Some(1)).max_length(Some(255));
        self.header("Idempotency-Key", "Requests with the same key are applied once within 24 hours.", key)
    }

    /// Requires a JSON body.
    pub fn body<T: ToSchema>(mut self) -> Operation {
        let schema = self.register::<T>();
        self.body_as(JSON, schema)
    }

    /// Requires a body of any media type.
    pub fn body_as(mut self, media_type: &str, schema: RefOr<Schema>) -> Operation {
        let body = RequestBodyBuilder::new().content(media_type, Content::new(Some(schema)));
        self.spec.request_body = Some(body.required(Some(Required::True)).build());
        self
    }

    /// Accepts a JSON body, or none.
    pub fn optional_body<T: ToSchema>(self) -> Operation {
        let mut operation = self.body::<T>();
        if let Some(body) = &mut operation.spec.request_body {
            body.required = Some(Required::False);
        }
        operation
    }

    /// Adds a JSON response.
    pub fn returns<T: ToSchema>(mut self, status: u16, description: &str) -> Operation {
        let schema = self.register::<T>();
        self.returns_as(status, description, JSON, schema)
    }

    /// Adds a response of any media type.
    pub fn returns_as(
        mut self,
        status: u16,
        description: &str,
        media_type: &str,
        schema: RefOr<Schema>,
    ) -> Operation {
        let response = response(description, media_type, schema);
        self.spec.responses.responses.insert(status.to_string(), response.into());
        self
    }

    /// Adds a response without a body.
    pub fn returns_empty(mut self, status: u16, description: &str) -> Operation {
        self.spec.responses.responses.insert(status.to_string(), Response::new(description).into());
        self
    }

    /// Adds a header to every response added so far.
    pub fn response_header(mut self, name: &str, description: &str) -> Operation {
        for response in self.spec.responses.responses.values_mut() {
            if let RefOr::T(response) = response {
                let header = HeaderBuilder::new().description(Some(description));
                response.headers.insert(name.to_owned(), header.build());
            }
        }
        self
    }

    /// Adds the `Idempotent-Replayed` header to every response added so far.
    pub fn replayable(self) -> Operation {
        self.response_header(
            "Idempotent-Replayed",
            "`true` if an earlier request with the same key was applied.",
        )
    }

    /// Adds `T`, and the schemas that it refers to, to the document. Returns a reference to it.
    pub fn register<T: ToSchema>(&mut self) -> RefOr<Schema> {
        self.schemas.push((T::name().into_owned(), T::schema()));
        T::schemas(&mut self.schemas);
        Ref::from_schema_name(T::name()).into()
    }
}

/// The parts of a document that its operations share.
pub struct Document {
    spec: OpenApi,
    path_parameters: BTreeMap<&'static str, Parameter>,
}

impl Document {
    /// Starts a document for version 1 of an API.
    #[must_use]
    pub fn new(title: &str, description: &str) -> Document {
        let mut spec = OpenApi::new(Info::new(title, "1"), Paths::new());
        spec.info.description = Some(description.to_owned());
        let components = spec.components.get_or_insert_default();
        components.schemas.insert("Problem".to_owned(), ProblemBody::schema());
        let description = "An error. Statuses 429 and 503 come with Retry-After.";
        let problem = response(description, JSON, Ref::from_schema_name("Problem").into());
        components.responses.insert("Problem".to_owned(), problem.into());
        Document { spec, path_parameters: BTreeMap::new() }
    }

    /// Describes `{name}` in every path that has it.
    #[must_use]
    pub fn path_parameter(
        mut self,
        name: &'static str,
        description: &str,
        schema: RefOr<Schema>,
    ) -> Document {
        let parameter = parameter(name, description, schema).parameter_in(ParameterIn::Path);
        self.path_parameters.insert(name, parameter.required(Required::True).build());
        self
    }

    /// Defines a bearer-token scheme. The first one applies unless an operation has its own `security`.
    #[must_use]
    pub fn bearer(mut self, name: &str, description: &str) -> Document {
        let scheme = HttpBuilder::new().scheme(HttpAuthScheme::Bearer).description(Some(description));
        self.spec
            .components
            .get_or_insert_default()
            .add_security_scheme(name, SecurityScheme::Http(scheme.build()));
        self.spec.security.get_or_insert_with(|| vec![SecurityRequirement::new(name, [""; 0])]);
        self
    }

    pub(crate) fn add(&mut self, Operation { method, path, mut spec, schemas }: Operation) {
        let names = path.split('/').filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'));
        let in_path = names.filter_map(|name| self.path_parameters.get(name).cloned());
        let parameters: Vec<_> = in_path.chain(spec.parameters.take().unwrap_or_default()).collect();
        spec.parameters = (!parameters.is_empty()).then_some(parameters);
        let method = match method {
            "post" => HttpMethod::Post,
            "put" => HttpMethod::Put,
            "patch" => HttpMethod::Patch,
            "delete" => HttpMethod::Delete,
            _ => HttpMethod::Get,
        };
        self.spec.paths.add_path_operation(path, vec![method], spec);
        self.spec.components.get_or_insert_default().schemas.extend(schemas);
    }

    pub(crate) fn to_json(&self) -> String {
        // Serialising cannot fail: every map key is a string. utoipa labels `u32` as `int32`, which would make
        // generated clients overflow on times after 2038.
        self.spec.to_json().unwrap_or_default().replace(r#""format":"int32""#, r#""format":"int64""#)
    }
}

fn parameter(name: &str, description: &str, schema: RefOr<Schema>) -> ParameterBuilder {
    ParameterBuilder::new().name(name).description(Some(description)).schema(Some(schema))
}

fn response(description: &str, media_type: &str, schema: RefOr<Schema>) -> Response {
    let mut response = Response::new(description);
    response.content.insert(media_type.to_owned(), Content::new(Some(schema)));
    response
}
