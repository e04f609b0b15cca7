//! The graph's workload.

use futures_util::future::BoxFuture;
use http::Method;
use seawall_policy::{Mono, Rng};
use seawall_rig::Endpoint;
use serde_json::{Value as Json, json};

use super::super::api::{self, number};
use super::pacer::{Caller, Work, for_each, with_header};
use crate::scenario::DrillError;

/// TAO has one write in 500.
const OPERATIONS_PER_WRITE: u64 = 100;

pub(in crate::scenario) async fn create_objects(
    endpoint: &Endpoint,
    count: usize,
) -> Result<Vec<u64>, DrillError> {
    let create = async |caller: &mut Caller, _| {
        let body = json!({"type": "user", "fields": {"name": "created"}});
        let created = caller.require(api::request(Method::POST, "/v1/objects", &body)).await?;
        Ok(number(&created["id"]).unwrap_or_default())
    };
    for_each(endpoint, count, create).await
}

/// Reads of objects and lists, and writes of associations between them, all uniformly at random.
pub(super) struct GraphMix {
    pub(super) ids: Vec<u64>,
    pub(super) seed: u64,
}

impl Work for GraphMix {
    fn call<'a>(&'a self, caller: &'a mut Caller, worker: usize, _: u64, due: Mono) -> BoxFuture<'a, ()> {
        let mut rng = Rng::new(self.seed ^ due.0);
        let [a, b] = [(); 2].map(|()| self.ids[rng.below(self.ids.len() as u64) as usize]);
        let request = match rng.below(OPERATIONS_PER_WRITE) {
            0 => {
                let add = api::request(Method::PUT, &format!("/v1/assocs/{a}/follows/{b}"), &json!({}));
                with_header(add, "idempotency-key", &format!("drill-{worker}-{}", due.0))
            }
            n if n % 2 == 0 => {
                api::request(Method::GET, &format!("/v1/assocs/{a}/follows?limit=10"), &Json::Null)
            }
            _ => api::get(&format!("/v1/objects/{a}")),
        };
        Box::pin(async move { _ = caller.send(request).await })
    }
}
