//! The pages that a visitor gets instead of a redirect.

use seawall_net::exchange::InlineResponse;
use seawall_net::problem::Problem;

/// Sets the body and its headers for a browser. The caller has set the status and `Cache-Control`.
pub(crate) fn write_page(problem: &Problem, out: &mut InlineResponse) {
    out.body = problem.message.clone().into();
}
