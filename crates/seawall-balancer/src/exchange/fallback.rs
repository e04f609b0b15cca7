//! What a client gets when no backend could answer: a stale response, an error page, or the plain error.

use seawall_policy::Mono;

use super::outcome::Refusal;
use super::rewrite;
use super::session::Start;
use crate::metrics::RequestOutcome;
use crate::table::Table;

/// Returns the best replacement for `refusal`, with the route's header changes.
pub(super) fn choose(table: &Table, start: &mut Start, mut refusal: Refusal, now: Mono) -> Refusal {
    let stale = start.stale.as_mut().filter(|_| refusal.reply.status.is_server_error());
    if let Some(reply) = stale.and_then(|stale| stale.reply(now)) {
        refusal = Refusal::with(RequestOutcome::Stale, reply);
    } else if start.wants_page {
        table.error_pages.apply(Some(&table.pools[start.pool_index]), &mut refusal.reply);
    }
    rewrite::response(&table.routes[start.route_index], refusal.reply.status, &mut refusal.reply.fields);
    refusal
}
