//! Serves the QR code of a link's short URL.

use std::sync::Arc;

use axum::extract::rejection::{PathRejection, QueryRejection};
use axum::extract::{Path, Query, State};
use axum::response::{IntoResponse, Response};
use http::header::{CACHE_CONTROL, CONTENT_DISPOSITION, CONTENT_TYPE};
use seawall_net::openapi::Operation;
use seawall_net::problem::Problem;
use seawall_net::routes::Routes;
use serde::Deserialize;
use utoipa::openapi::{KnownFormat, ObjectBuilder, SchemaFormat, Type};
use utoipa::{IntoParams, ToSchema};

use super::problems::{bad_query, link_not_found};
use super::{Api, problem, query};
use crate::caller::Caller;
use crate::link::LinkId;
use crate::qr::{QrCode, SIZES};
use crate::service::Service;

const SIZE_DEFAULT: usize = 512;

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
struct QrQuery {
    /// The link's domain, unless it is the default one.
    domain: Option<String>,
    /// `svg` by default.
    #[param(inline)]
    format: Option<Format>,
    /// The image's width and height in pixels: 128 to 4096; 512 by default.
    size: Option<usize>,
}

#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Format {
    Svg,
    Png,
}

pub(super) fn routes(routes: &mut Routes<Arc<Api>>) {
    let image = ObjectBuilder::new()
        .schema_type(Type::String)
        .format(Some(SchemaFormat::KnownFormat(KnownFormat::Binary)));
    let operation = Operation::new("get", "/api/v1/links/{code}/qr", "getQrCode", "Draw a link's QR code");
    let description = "The short URL as a QR code, in `image/svg+xml` or `image/png`.";
    routes.add(operation.query::<QrQuery>().returns_as(200, description, "image/*", image.into()), qr_code);
}

async fn qr_code(
    State(api): State<Arc<Api>>,
    caller: Caller,
    code: Result<Path<String>, PathRejection>,
    parsed: Result<Query<QrQuery>, QueryRejection>,
) -> Result<Response, Problem> {
    let QrQuery { domain, format, size } = query(parsed)?;
    let size = size.unwrap_or(SIZE_DEFAULT);
    if !SIZES.contains(&size) {
        return Err(bad_query(format!("size: use {} to {}, not {size}", SIZES.start(), SIZES.end())));
    }
    let service = &api.service;
    let id = service.domains.id(&code.map_err(|_| link_not_found())?, domain.as_deref()).map_err(problem)?;
    image(service, &id, &caller, format.unwrap_or(Format::Svg), size).await
}

/// `size` is one of [`SIZES`].
pub(crate) async fn image(
    service: &Service,
    id: &LinkId,
    caller: &Caller,
    format: Format,
    size: usize,
) -> Result<Response, Problem> {
    service.get(id, caller).await.map_err(problem)?;
    let failed =
        |error: &dyn std::error::Error| Problem::internal(&format!("cannot draw a QR code: {error}"));
    let code = QrCode::new(&service.domains.short_url(id)).map_err(|error| failed(&error))?;
    let (media_type, extension, image) = match format {
        Format::Svg => ("image/svg+xml", "svg", code.svg(size).into_bytes()),
        Format::Png => ("image/png", "png", code.png(size).map_err(|error| failed(&error))?),
    };
    let disposition = format!("inline; filename=\"{}.{extension}\"", id.code.file_stem());
    let headers =
        [(CONTENT_TYPE, media_type), (CONTENT_DISPOSITION, &disposition), (CACHE_CONTROL, "private")];
    Ok((headers, image).into_response())
}
